/* dl_credential: who may speak to the syncers of a job, and as whom.
 *
 * A job has one secret, a line of text. Its syncers hold it, and whoever starts its processes: the operator, `diloco
 * run`, or a person. Everybody else gets a credential, which is a line of text as well:
 *
 *     diloco1.learner.3.7.0.FINGERPRINT.MAC
 *
 * says: this is learner 3, in its 7th generation, for ever. FINGERPRINT is that of the syncers' TLS key (server_key.h),
 * so that whoever has the credential can tell the job's syncers from others. MAC is the HMAC-SHA256 of all before it,
 * under a key made from the secret.
 *
 * Why a MAC and no signature: only those who hold the secret check credentials, so a public key would be of use to
 * nobody. Checking one takes microseconds, and nothing has to be stored or looked up.
 *
 * The secret itself is taken as a credential, too, and may do everything: the simple choice for processes that one
 * person starts by hand.
 *
 * Pure but for dl_secret_read and the two clocks; any thread. */
#ifndef DL_COMMON_CREDENTIAL_H
#define DL_COMMON_CREDENTIAL_H

#include <stdbool.h>
#include <stdint.h>

#include "common/auth/server_key.h"
#include "common/err.h"

#define DL_SECRET_BYTES_MAX 400 /* With the terminating zero; of a credential's text, too. */

enum dl_holder {                      /* What the holder of a credential may do. */
                 DL_HOLDER_OWNER,     /* Everything: this is the job's secret. */
                 DL_HOLDER_LEARNER,   /* Join as the learner that it names. */
                 DL_HOLDER_EVALUATOR, /* Join as the evaluator that it names. */
                 DL_HOLDER_ADMIN,     /* Command the syncers over HTTP, and read what they say. */
                 DL_HOLDER_READER,    /* Read what the syncers say over HTTP. */
                 DL_HOLDER_SITE,      /* Join as the learners of the grant (grants.h) that `generation` names. */
                 DL_HOLDER_COUNT
};

struct dl_credential {
    enum dl_holder holder;
    uint32_t id;         /* The learner's or the evaluator's. */
    uint64_t generation; /* Where two processes have one id, the higher generation is the right one. */
    uint64_t expires;    /* Seconds since 1970; 0: never. */
};

/* The generation of a credential that a person makes now: microseconds since 1970. Programs that start learners count
 * their starts, which stays far below. So a credential from a person replaces those, and a ban, which is of all up to
 * now, holds for whatever they start later. */
uint64_t dl_generation_now(void);
uint64_t dl_credential_now(void); /* Seconds since 1970, the clock of `expires`. */

#define DL_INVITATION_EXPIRED "the invitation has expired: ask the job's owner for a new one"

/* Reads the first line of a file: a secret or a credential. DL_ENOTFOUND, DL_EDENIED: the file cannot be read;
 * DL_EINVAL: it is empty, too long, or has characters that cannot be sent. */
DL_MUST_CHECK enum dl_rc dl_secret_read(const char *path, char out[DL_SECRET_BYTES_MAX], struct dl_err *err);

/* Writes a credential of the job with this secret. */
DL_MUST_CHECK enum dl_rc dl_credential_make(const char *secret, const struct dl_credential *credential,
                                            char out[DL_SECRET_BYTES_MAX], struct dl_err *err);

/* Checks what a client has shown. DL_EDENIED: it is not of this job, or it has expired; `err` says which. The time that
 * this takes does not tell how much of a wrong one was right. `now`: seconds since 1970. */
DL_MUST_CHECK enum dl_rc dl_credential_check(const char *secret, const char *text, uint64_t now,
                                             struct dl_credential *out, struct dl_err *err);

/* Whether a text looks like a credential, rather than a secret. */
bool dl_credential_is_one(const char *text);

/* The fingerprint by which whoever holds `text`, a credential or the secret, knows the job's syncers. */
DL_MUST_CHECK enum dl_rc dl_credential_server(const char *text, char out[DL_FINGERPRINT_BYTES], struct dl_err *err);

/* What the syncers make their TLS key from. */
void dl_secret_server_seed(const char *secret, uint8_t out[DL_SERVER_SEED_BYTES]);

/* An order to ban a learner or an evaluator, "learner.3.EXPIRES.MAC": for ways on which others may read it. It opens
 * nothing, and whoever has read it can only give it again until it expires. */
struct dl_ban {
    bool is_evaluator;
    uint32_t id;
    uint64_t expires; /* Seconds since 1970. */
};
#define DL_BAN_BYTES 128 /* With the terminating zero. */
void dl_ban_make(const char *secret, const struct dl_ban *ban, char out[DL_BAN_BYTES]);
/* Whether somebody with the secret gave this order, and lately. */
bool dl_ban_check(const char *secret, const char *text, uint64_t now, struct dl_ban *out);

/* HMAC-SHA256 of `text` under `key`, in hexadecimal with the terminating zero. */
#define DL_MAC_BYTES 65
void dl_mac(const char *key, const char *text, char out[DL_MAC_BYTES]);

#endif
