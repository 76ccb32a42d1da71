/* sy_abandoned: the code that the owner has abandoned with a rollback, and that must not return through a site.
 *
 * A rollback lists the code of the owner's learners whose work it discards. That code is abandoned once the owner's
 * learners run other code, and in doubt until the first of them has joined. It leaves the list when the owner has
 * trained with it beyond the discarded work, so a later change of code stops no site.
 *
 * Code is known by the digest in HELLO's `trainer`. Pure. All zeros: there is none. */
#ifndef DL_SYNCER_CORE_ABANDONED_H
#define DL_SYNCER_CORE_ABANDONED_H

#include "common/auth/grants.h"

#define SY_ABANDONED_MAX 32 /* Beyond that, the oldest is forgotten. */
#define SY_ABANDONED_TEXT_BYTES (32 * (1 + SY_ABANDONED_MAX + DL_GRANTS_MAX))

enum sy_code_state { SY_CODE_ALLOWED, SY_CODE_IN_DOUBT, SY_CODE_ABANDONED };

struct sy_abandoned {
    uint64_t tokens; /* How far the discarded work had come. */
    uint32_t count, accepted_count;
    struct sy_listed_code {
        uint64_t digest;
        enum sy_code_state state;
    } codes[SY_ABANDONED_MAX];
    uint64_t accepted[DL_GRANTS_MAX]; /* Serial numbers of the invitations that may run such code. */
};

uint64_t sy_code_digest(const char *trainer); /* 0: it is not known. */

/* A rollback from `tokens` discards work of this code. Earlier acceptances end. */
void sy_abandoned_add(struct sy_abandoned *list, uint64_t digest, uint64_t tokens);
/* Takes the code of the owner's connected learners, and the job's tokens. Returns whether the list has changed. */
bool sy_abandoned_review(struct sy_abandoned *list, const uint64_t *own, uint32_t own_count, uint64_t tokens);
void sy_abandoned_accept(struct sy_abandoned *list, uint64_t invitation);
enum sy_code_state sy_abandoned_state(const struct sy_abandoned *list, uint64_t digest, uint64_t invitation);

/* The stored form is KEY=HEX words. Reading skips those that it does not know. */
void sy_abandoned_write(const struct sy_abandoned *list, char out[SY_ABANDONED_TEXT_BYTES]);
void sy_abandoned_read(const char *text, struct sy_abandoned *out);

#endif
