/* op_poller: reads /status of every syncer shard a few times a second, sends it commands, and is where the supervisor
 * waits.
 *
 * One libcurl multi handle; connections are kept. Every request has a bound, an answer a largest size. Owned by one
 * thread. Layer operator. */
#ifndef OP_LOCAL_POLLER_H
#define OP_LOCAL_POLLER_H

#include <curl/curl.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/auth/invitation.h"
#include "common/err.h"
#include "common/status/status.h"

#define OP_POLLER_FRESH_NS INT64_C(2000000000) /* An answer older than this counts as none. */
#define OP_POLLER_TIMEOUT_MS 2000

struct op_poller; /* Opaque. */

DL_MUST_CHECK enum dl_rc op_poller_new(uint32_t shards, struct op_poller **out, struct dl_err *err);
/* Polls a remote job through its gateway, with the invitation's token and CA, and with the proxy of the environment.
 * Timeouts suit slow links, and a view is fresh until a request fails. */
DL_MUST_CHECK enum dl_rc op_poller_new_remote(const struct dl_invitation *invitation, struct op_poller **out,
                                              struct dl_err *err);
void op_poller_free(struct op_poller *poller); /* NULL is fine. */

/* Addresses are https from now on, and certificates are checked against the authorities in file `ca` (absolute). */
DL_MUST_CHECK enum dl_rc op_poller_set_ca(struct op_poller *poller, const char *ca, struct dl_err *err);

/* Shows `token` with each question, and asks only syncers of its job when they speak TLS. Once, before the first. */
DL_MUST_CHECK enum dl_rc op_poller_identify(struct op_poller *poller, const char *token, struct dl_err *err);

/* Where shard `shard` answers ("127.0.0.1:4711", or a whole URL up to the host); NULL or "": not known, do not ask. */
DL_MUST_CHECK enum dl_rc op_poller_set_address(struct op_poller *poller, uint32_t shard, const char *address,
                                               struct dl_err *err);

/* Takes `text` for the shard's newest answer: what a syncer left behind as its last word. */
DL_MUST_CHECK enum dl_rc op_poller_put(struct op_poller *poller, uint32_t shard, const char *text, size_t size,
                                       int64_t now_ns, struct dl_err *err);

/* Time between the end of a request and the next one. */
void op_poller_set_interval(struct op_poller *poller, int64_t interval_ns);

/* What is shown with commands. Once, before the first of them. */
DL_MUST_CHECK enum dl_rc op_poller_set_token(struct op_poller *poller, const char *token, struct dl_err *err);

/* Sends `command` ("stop": POST /stop; "scale?learners=3") to a shard until it is accepted; call it as
 * often as the wish stands. A new address (another process) is told again, another command replaces the
 * first. True once accepted. */
bool op_poller_command(struct op_poller *poller, uint32_t shard, const char *command, int64_t now_ns);

/* Takes in what has arrived, asks where it is due. True when a shard's view has changed. */
bool op_poller_turn(struct op_poller *poller, int64_t now_ns);
int64_t
op_poller_next_ns(const struct op_poller *poller); /* When a request is due; INT64_MAX: one is under way or none. */

/* Waits until something is to be read (for the poller or on `fds`), at most `timeout_ms`. `fds[i].revents` is filled.
 */
void op_poller_wait(struct op_poller *poller, struct curl_waitfd *fds, unsigned int count, int timeout_ms);

/* A shard's view when it is fresh, or its last one when `even_old`; NULL when there is none. Borrowed until the next
 * turn. */
const struct dl_job_status *op_poller_view(const struct op_poller *poller, uint32_t shard, int64_t now_ns,
                                           bool even_old);
int64_t op_poller_heard_ns(const struct op_poller *poller); /* The last answer of any shard; 0: none. */

/* The result of a remote job, or DL_STATUS_RESULT_NONE. Shards exit one by one, so the result of those that were heard
 * also stands for those that are gone. */
int op_poller_result(const struct op_poller *poller);

/* Why the last request to a shard failed; "" when it did not. */
const char *op_poller_error(const struct op_poller *poller, uint32_t shard);
/* Whether a remote job refused that request for good: the invitation is expired, revoked, unknown or full. */
bool op_poller_is_refused(const struct op_poller *poller, uint32_t shard);
long op_poller_http_status(const struct op_poller *poller, uint32_t shard); /* 0: it got no response. */

/* What is polled instead of "status", such as "status?holder=1". */
void op_poller_set_page(struct op_poller *poller, const char *page);
/* For a remote job (common/relay_offer.h). Both texts are from shard 0's last answer, and empty if unknown. */
const char *op_poller_own_host(const struct op_poller *poller); /* This machine's address on the way there. */
const char *op_poller_site_relay(const struct op_poller *poller);
void op_poller_offer_relay(struct op_poller *poller, const char *address);
/* Tells the job from now on that this relay does not work; empty: none fails. Returns whether none did before. */
bool op_poller_report_relay(struct op_poller *poller, const char *address);
/* Reads one page and waits for it. The caller frees the text. NULL: see op_poller_error. */
char *op_poller_fetch(struct op_poller *poller, uint32_t shard, const char *page);

#endif
