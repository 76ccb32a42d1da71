/* Keeps the list of a job's invitations, and signs and checks the orders that change it. */
#include "common/auth/grants.h"

#include <inttypes.h>
#include <openssl/crypto.h>
#include <stdlib.h>
#include <string.h>

#include "common/buf.h"
#include "common/mem.h"

#define EXPIRY_WARNING_SECONDS (4 * UINT64_C(86400)) /* Longer than a weekend. */
#define LINE_BYTES 128
#define ORDER_SECONDS 600 /* Allows for clock skew. */
#define LIST_ORDER "list"

bool dl_site_name_is_valid(const char *name)
{
    size_t length = strspn(name, "abcdefghijklmnopqrstuvwxyz0123456789-");
    return name[length] == 0 && length > 0 && length < DL_SITE_NAME_MAX && name[0] >= 'a' && name[length - 1] != '-';
}

bool dl_grant_is_active(const struct dl_grant *grant, uint64_t now)
{
    return !grant->is_revoked && now < grant->expires;
}

bool dl_grant_expires_soon(const struct dl_grant *grant, uint64_t now)
{
    uint64_t lifetime = grant->expires - DL_MIN(grant->serial / 1000000, grant->expires);
    return dl_grant_is_active(grant, now) && grant->expires - now <= DL_MIN(EXPIRY_WARNING_SECONDS, lifetime / 2);
}

bool dl_grant_covers(const struct dl_grant *grant, uint32_t learner)
{
    return learner >= grant->first && learner - grant->first < grant->learners;
}

bool dl_grant_is_named(const struct dl_grant *grant, const char *name)
{
    size_t digits = strspn(name, "0123456789");
    return digits <= 4 && name[digits] == 0 ? dl_grant_covers(grant, (uint32_t)strtoul(name, NULL, 10))
                                            : strcmp(grant->site, name) == 0;
}

const struct dl_grant *dl_grants_find(const struct dl_grants *grants, uint64_t serial)
{
    for (uint32_t i = 0; i < grants->count; i++) {
        if (grants->items[i].serial == serial) {
            return &grants->items[i];
        }
    }
    return NULL;
}

const struct dl_grant *dl_grants_of_learner(const struct dl_grants *grants, uint32_t learner)
{
    for (uint32_t i = grants->count; i-- > 0;) {
        if (dl_grant_covers(&grants->items[i], learner)) {
            return &grants->items[i];
        }
    }
    return NULL;
}

static bool overlaps(const struct dl_grants *grants, const struct dl_grant *grant, bool only_active, uint64_t now)
{
    for (uint32_t i = 0; i < grants->count; i++) {
        const struct dl_grant *other = &grants->items[i];
        if ((dl_grant_covers(other, grant->first) || dl_grant_covers(grant, other->first)) &&
            (!only_active || dl_grant_is_active(other, now))) {
            return true;
        }
    }
    return false;
}

enum dl_rc dl_grants_place(const struct dl_grants *grants, uint32_t learners_max, uint64_t now, struct dl_grant *grant,
                           struct dl_err *err)
{
    uint32_t lowest = DL_MAX((uint32_t)DL_GRANT_IDS_FIRST, learners_max);
    /* Ids are reused only when the fresh ones have run out, so that an id stands for one site in the history. */
    for (int reuse = 0; reuse < 2; reuse++) {
        for (grant->first = lowest; grant->first + grant->learners <= DL_GRANT_IDS_MAX; grant->first++) {
            if (!overlaps(grants, grant, reuse == 1, now)) {
                return DL_OK;
            }
        }
    }
    return dl_err_set(err, DL_EFULL,
                      "no %u consecutive learner ids are free from %u to %u: invite fewer learners, revoke an "
                      "invitation, or lower learners.max",
                      grant->learners, lowest, DL_GRANT_IDS_MAX - 1);
}

enum dl_rc dl_grants_put(struct dl_grants *grants, const struct dl_grant *grant, uint64_t now, struct dl_err *err)
{
    const struct dl_grant *known = dl_grants_find(grants, grant->serial);
    if (known != NULL) {
        bool renews = !known->is_revoked && !grant->is_revoked && grant->expires > known->expires;
        if (renews && !dl_grant_is_active(known, now) && overlaps(grants, known, true, now)) {
            return dl_err_set(err, DL_ECONFLICT, "its learner ids have gone to another invitation: write a new one");
        }
        grants->items[known - grants->items].expires = renews ? grant->expires : known->expires;
        grants->items[known - grants->items].is_revoked |= grant->is_revoked;
        grants->items[known - grants->items].is_vouched |= grant->is_vouched;
        return DL_OK;
    }
    if (overlaps(grants, grant, true, now)) {
        return dl_err_set(err, DL_ECONFLICT, "another invitation has just taken learner id %u: try again",
                          grant->first);
    }
    for (uint32_t i = 0; grants->count == DL_GRANTS_MAX && i < DL_GRANTS_MAX; i++) {
        if (!dl_grant_is_active(&grants->items[i], now)) {
            grants->count--;
            memmove(grants->items + i, grants->items + i + 1, (grants->count - i) * sizeof *grant);
        }
    }
    if (grants->count == DL_GRANTS_MAX) {
        return dl_err_set(err, DL_EFULL, "a job can have %d active invitations: revoke one", DL_GRANTS_MAX);
    }
    grants->items[grants->count++] = *grant;
    return DL_OK;
}

/* --- text --------------------------------------------------------------------------------------------------------- */

static void write_grant(const struct dl_grant *grant, char out[LINE_BYTES])
{
    char active = grant->accepts_code ? 'c' : grant->is_vouched ? 'v' : 'a';
    snprintf(out, LINE_BYTES, "%s.%" PRIu32 ".%" PRIu32 ".%" PRIu64 ".%" PRIu64 ".%c", grant->site, grant->first,
             grant->learners, grant->serial, grant->expires, grant->is_revoked ? 'r' : active);
}

/* Reads the grant that `text` starts with. Returns its length, or 0 unless it is exactly what write_grant writes. */
static size_t read_grant(const char *text, struct dl_grant *out)
{
    char state = 0, line[LINE_BYTES];
    struct dl_grant grant = {0};
    int count = sscanf(text, "%32[^.].%4" SCNu32 ".%4" SCNu32 ".%19" SCNu64 ".%19" SCNu64 ".%c", grant.site,
                       &grant.first, &grant.learners, &grant.serial, &grant.expires, &state);
    grant.is_revoked = state == 'r';
    grant.is_vouched = state == 'v';
    grant.accepts_code = state == 'c';
    write_grant(&grant, line);
    if (count != 6 || strncmp(text, line, strlen(line)) != 0 || !dl_site_name_is_valid(grant.site) ||
        grant.learners == 0 || grant.first + grant.learners > DL_GRANT_IDS_MAX) {
        return 0;
    }
    *out = grant;
    return strlen(line);
}

char *dl_grants_text(const struct dl_grants *grants)
{
    struct dl_buf text;
    dl_buf_init(&text, (size_t)DL_GRANTS_MAX * LINE_BYTES);
    for (uint32_t i = 0; i < grants->count; i++) {
        char line[LINE_BYTES];
        write_grant(&grants->items[i], line);
        dl_buf_printf(&text, "%s\n", line);
    }
    return grants->count > 0 ? dl_buf_take(&text) : strdup("");
}

enum dl_rc dl_grants_parse(const char *text, struct dl_grants *out, struct dl_err *err)
{
    for (out->count = 0; *text != 0; out->count++) {
        size_t length = out->count < DL_GRANTS_MAX ? read_grant(text, &out->items[out->count]) : 0;
        if (length == 0 || text[length] != '\n') {
            return dl_err_set(err, DL_ECORRUPT, "line %u of the list of invitations is damaged", out->count + 1);
        }
        text += length + 1;
    }
    return DL_OK;
}

/* --- orders: TIME.GRANT.MAC --------------------------------------------------------------------------------------- */

void dl_grant_order_make(const char *secret, const struct dl_grant *grant, uint64_t now, char out[DL_GRANT_ORDER_BYTES])
{
    char line[LINE_BYTES] = LIST_ORDER, subject[DL_GRANT_ORDER_BYTES], mac[DL_MAC_BYTES];
    if (grant->learners > 0) {
        write_grant(grant, line);
    }
    snprintf(subject, sizeof subject, "diloco invitation order\n%" PRIu64 "\n%s", now, line);
    dl_mac(secret, subject, mac);
    snprintf(out, DL_GRANT_ORDER_BYTES, "%" PRIu64 ".%s.%s", now, line, mac);
}

bool dl_grant_order_check(const char *secret, const char *text, uint64_t now, struct dl_grant *out)
{
    char *rest = NULL, expected[DL_GRANT_ORDER_BYTES];
    struct dl_grant grant = {0};
    uint64_t made = strtoull(text, &rest, 10);
    if (*rest != '.' || now >= made + ORDER_SECONDS) {
        return false;
    }
    (void)read_grant(rest + 1, &grant);
    dl_grant_order_make(secret, &grant, made, expected);
    if (strlen(text) != strlen(expected) || CRYPTO_memcmp(text, expected, strlen(expected)) != 0) {
        return false;
    }
    *out = grant;
    return true;
}
