/* sy_forwarder: the messages of one learner and one shard on their way through a site's relay.
 *
 * Each learner keeps its own connection to the syncer, and its messages pass unchanged. Only the data of updates and
 * pushes differ (common/wire/relay.h): the first come from the cache, and the second are added to those of other
 * forwarders. The forwarder makes up no verdict or version, so its loss is that of a connection.
 *
 * Pure except for malloc. All forwarders of a shard are used by one thread at a time. After an error,
 * free the forwarder. */
#ifndef DL_SYNCER_SITE_CORE_FORWARDER_H
#define DL_SYNCER_SITE_CORE_FORWARDER_H

#include "syncer/site/core/gather.h"

struct sy_forwarder; /* Opaque. */

enum sy_toward { SY_TOWARD_LEARNER, SY_TOWARD_SYNCER };

struct sy_message_parts { /* One message in two pieces, of which the second may be empty. */
    const uint8_t *head, *rest;
    size_t head_bytes, rest_bytes;
};
/* Queues a copy of a message. */
typedef void sy_forwarder_send(void *context, enum sy_toward toward, struct sy_message_parts message);

struct sy_forwarder_terms { /* From WELCOME; zero before it. */
    uint64_t session;       /* The relay resumes it, since only the relay can count its messages. */
    uint32_t timeout_ms;
};

struct sy_forwarder *sy_forwarder_new(struct sy_gather *gather, sy_forwarder_send *send,
                                      void *context);   /* NULL: no memory. */
void sy_forwarder_free(struct sy_forwarder *forwarder); /* NULL is fine. */
struct sy_forwarder_terms sy_forwarder_terms(const struct sy_forwarder *forwarder);

/* Takes a whole message. DL_EPROTO, DL_ECORRUPT, DL_ENOMEM; DL_EGONE: another syncer has taken this one's place. */
DL_MUST_CHECK enum dl_rc sy_forwarder_receive(struct sy_forwarder *forwarder, enum sy_toward toward,
                                              const uint8_t *message, size_t size, struct dl_err *err);
/* Asks the syncer for what is missing, and sends the learner one more part of an update if `has_room`. Call it after
 * every message and change of the cache. DL_OK: call again. DL_AGAIN: nothing could be done. Errors as above. */
DL_MUST_CHECK enum dl_rc sy_forwarder_turn(struct sy_forwarder *forwarder, bool has_room, struct dl_err *err);
/* The same for the pushes that are held, and the way to the syncer. Time can make them due, too. */
DL_MUST_CHECK enum dl_rc sy_forwarder_turn_up(struct sy_forwarder *forwarder, bool has_room, struct dl_err *err);
/* Whether the learner's GOODBYE waits behind its pushes. Nothing more may be read from it meanwhile. */
bool sy_forwarder_is_parting(const struct sy_forwarder *forwarder);

#endif
