/* How the machines that share an invitation agree on one relay.
 *
 * Each adds `relay=ADDRESS` to the status requests that renew its learner ids, and `failed=ADDRESS` while the relay
 * that it was told does not work for it. Shard 0 answers with the oldest offer of that invitation that has not failed
 * for this machine, as the first member of the status. No other client sees it. */
#ifndef DL_COMMON_RELAY_OFFER_H
#define DL_COMMON_RELAY_OFFER_H

#define DL_RELAY_OFFER_ARGUMENT "relay="
#define DL_RELAY_FAILED_ARGUMENT "failed="
#define DL_RELAY_OFFER_ANSWER "{\"siteRelay\":\""
#define DL_RELAY_OFFER_BYTES 56 /* [IPv6]:PORT, with the terminating zero. */
#define DL_RELAY_OFFER_CHARACTERS "0123456789abcdef.:[]"

/* Gateways pass neither colons, brackets nor percent signs in a query. So there [::1]:7 is written as _--1_-7. */
static inline void dl_relay_offer_encode(char *address)
{
    for (char *at = address; *at != 0; at++) {
        *at = (char)(*at == ':' ? '-' : *at == '[' || *at == ']' ? '_' : *at);
    }
}

static inline void dl_relay_offer_decode(char *address)
{
    for (char *at = address; *at != 0; at++) {
        *at = (char)(*at == '-' ? ':' : *at != '_' ? *at : at == address ? '[' : ']');
    }
}

#endif
