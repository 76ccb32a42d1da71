/* Makes and checks credentials: the only place that knows how they are written and signed. */
#include "common/auth/credential.h"

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <openssl/crypto.h>
#include <openssl/hmac.h>
#include <stdio.h>
#include <string.h>

#include "common/clock.h"

#define DIGEST_BYTES 32
#define FORM "diloco1" /* Another number when what a credential says changes. */
/* The secret is never used as a key itself, but to make one key for each purpose. */
#define PURPOSE_CREDENTIAL "diloco credentials"
#define PURPOSE_SERVER "diloco syncer key"
#define PURPOSE_COMPARE "diloco compare"
#define PURPOSE_BAN "diloco ban"

static const char *const holders[DL_HOLDER_COUNT] = {"owner", "learner", "evaluator", "admin", "reader", "site"};

uint64_t dl_generation_now(void)
{
    return (uint64_t)(dl_wall_ns() / 1000);
}

uint64_t dl_credential_now(void)
{
    return (uint64_t)(dl_wall_ns() / DL_NS_PER_SECOND);
}

static void digest(const void *key, size_t key_size, const char *text, size_t size, uint8_t out[DIGEST_BYTES])
{
    unsigned int made = 0;
    const void *done = HMAC(EVP_sha256(), key, (int)key_size, (const unsigned char *)text, size, out, &made);
    assert(done != NULL && made == DIGEST_BYTES);
}

static void make_key(const char *secret, const char *purpose, uint8_t out[DIGEST_BYTES])
{
    digest(secret, strlen(secret), purpose, strlen(purpose), out);
}

static void write_digest(const uint8_t bytes[DIGEST_BYTES], char out[DL_MAC_BYTES])
{
    for (size_t i = 0; i < DIGEST_BYTES; i++) {
        snprintf(out + 2 * i, 3, "%02x", bytes[i]);
    }
}

void dl_mac(const char *key, const char *text, char out[DL_MAC_BYTES])
{
    uint8_t made[DIGEST_BYTES];
    digest(key, strlen(key), text, strlen(text), made);
    write_digest(made, out);
}

void dl_secret_server_seed(const char *secret, uint8_t out[DL_SERVER_SEED_BYTES])
{
    make_key(secret, PURPOSE_SERVER, out);
}

/* The MAC of the first `size` bytes of a credential. */
static void sign(const char *secret, const char *text, size_t size, char out[DL_MAC_BYTES])
{
    uint8_t key[DIGEST_BYTES], made[DIGEST_BYTES];
    make_key(secret, PURPOSE_CREDENTIAL, key);
    digest(key, sizeof key, text, size, made);
    write_digest(made, out);
    OPENSSL_cleanse(key, sizeof key);
}

enum dl_rc dl_secret_read(const char *path, char out[DL_SECRET_BYTES_MAX], struct dl_err *err)
{
    char line[DL_SECRET_BYTES_MAX + 1] = "";
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        return dl_err_errno(err, errno == ENOENT ? DL_ENOTFOUND : DL_EDENIED, errno, "reading token file %s", path);
    }
    size_t size = fread(line, 1, sizeof line - 1, file);
    fclose(file);
    size_t length = strcspn(line, "\r\n");
    enum dl_rc rc = DL_OK;
    if (length == 0) {
        rc = dl_err_set(err, DL_EINVAL, "token file %s is empty: its first line is the token", path);
    } else if (length == size && size == sizeof line - 1) {
        rc = dl_err_set(err, DL_EINVAL, "token file %s: the token is longer than %d bytes", path,
                        DL_SECRET_BYTES_MAX - 1);
    }
    for (size_t i = 0; rc == DL_OK && i < length; i++) {
        if (line[i] <= ' ' || line[i] > '~') {
            rc = dl_err_set(err, DL_EINVAL, "token file %s: only printable ASCII without spaces can be sent", path);
        }
    }
    if (rc == DL_OK) {
        memcpy(out, line, length);
        out[length] = 0;
    }
    OPENSSL_cleanse(line, sizeof line);
    return rc;
}

enum dl_rc dl_credential_make(const char *secret, const struct dl_credential *credential, char out[DL_SECRET_BYTES_MAX],
                              struct dl_err *err)
{
    char fingerprint[DL_FINGERPRINT_BYTES], mac[DL_MAC_BYTES];
    assert(credential->holder > DL_HOLDER_OWNER && credential->holder < DL_HOLDER_COUNT);
    enum dl_rc rc = dl_credential_server(secret, fingerprint, err);
    if (rc != DL_OK) {
        return rc;
    }
    int length =
        snprintf(out, DL_SECRET_BYTES_MAX, FORM ".%s.%" PRIu32 ".%" PRIu64 ".%" PRIu64 ".%s",
                 holders[credential->holder], credential->id, credential->generation, credential->expires, fingerprint);
    assert(length > 0 && length + 1 + DL_MAC_BYTES <= DL_SECRET_BYTES_MAX);
    sign(secret, out, (size_t)length, mac);
    snprintf(out + length, DL_SECRET_BYTES_MAX - (size_t)length, ".%s", mac);
    return DL_OK;
}

/* Reads a number and the dot behind it. */
static bool take_number(const char **at, uint64_t most, uint64_t *out)
{
    uint64_t value = 0;
    const char *from = *at;
    for (; **at >= '0' && **at <= '9'; (*at)++) {
        uint64_t digit = (uint64_t)(**at - '0');
        if (value > (most - digit) / 10) {
            return false;
        }
        value = 10 * value + digit;
    }
    *out = value;
    return *at > from && *(*at)++ == '.';
}

/* Reads all but the MAC, which `*rest` is left at. */
static bool parse(const char *text, struct dl_credential *out, char fingerprint[DL_FINGERPRINT_BYTES],
                  const char **rest)
{
    uint64_t id = 0;
    *out = (struct dl_credential){.holder = DL_HOLDER_COUNT};
    if (!dl_credential_is_one(text)) {
        return false;
    }
    const char *at = text + sizeof FORM;
    for (int i = DL_HOLDER_LEARNER; i < DL_HOLDER_COUNT; i++) {
        size_t length = strlen(holders[i]);
        if (strncmp(at, holders[i], length) == 0 && at[length] == '.') {
            out->holder = (enum dl_holder)i;
            at += length + 1;
            break;
        }
    }
    if (out->holder == DL_HOLDER_COUNT || !take_number(&at, UINT32_MAX, &id) ||
        !take_number(&at, UINT64_MAX, &out->generation) || !take_number(&at, UINT64_MAX, &out->expires) ||
        strspn(at, "0123456789abcdef") != DL_FINGERPRINT_BYTES - 1 || at[DL_FINGERPRINT_BYTES - 1] != '.') {
        return false;
    }
    out->id = (uint32_t)id;
    memcpy(fingerprint, at, DL_FINGERPRINT_BYTES - 1);
    fingerprint[DL_FINGERPRINT_BYTES - 1] = 0;
    *rest = at + DL_FINGERPRINT_BYTES;
    return true;
}

bool dl_credential_is_one(const char *text)
{
    return strncmp(text, FORM ".", sizeof FORM) == 0;
}

/* Compares what both texts become under a key that nobody knows, so that not even their lengths show. */
static bool is_equal(const char *secret, const char *text)
{
    uint8_t key[DIGEST_BYTES], left[DIGEST_BYTES], right[DIGEST_BYTES];
    make_key(secret, PURPOSE_COMPARE, key);
    digest(key, sizeof key, secret, strlen(secret), left);
    digest(key, sizeof key, text, strlen(text), right);
    return CRYPTO_memcmp(left, right, sizeof left) == 0;
}

enum dl_rc dl_credential_check(const char *secret, const char *text, uint64_t now, struct dl_credential *out,
                               struct dl_err *err)
{
    struct dl_credential read;
    char fingerprint[DL_FINGERPRINT_BYTES], mac[DL_MAC_BYTES];
    const char *shown = NULL;
    if (is_equal(secret, text)) {
        *out = (struct dl_credential){.holder = DL_HOLDER_OWNER};
        return DL_OK;
    }
    bool is_good = parse(text, &read, fingerprint, &shown) && strlen(shown) == DL_MAC_BYTES - 1;
    if (is_good) {
        sign(secret, text, (size_t)(shown - text) - 1, mac);
        is_good = CRYPTO_memcmp(mac, shown, DL_MAC_BYTES - 1) == 0;
    }
    if (!is_good && read.holder == DL_HOLDER_SITE) {
        return dl_err_set(err, DL_EDENIED, "the invitation is for another job: ask this job's owner for a new one");
    }
    if (!is_good) {
        return dl_err_set(err, DL_EDENIED, "the bearer token is missing or wrong");
    }
    /* An invitation can be renewed, so its grant says when it expires (grants.h). */
    if (read.holder != DL_HOLDER_SITE && read.expires != 0 && now >= read.expires) {
        return dl_err_set(err, DL_EDENIED, "this %s's token has expired: ask for a new one", holders[read.holder]);
    }
    *out = read;
    return DL_OK;
}

enum dl_rc dl_credential_server(const char *text, char out[DL_FINGERPRINT_BYTES], struct dl_err *err)
{
    struct dl_credential read;
    char fingerprint[DL_FINGERPRINT_BYTES];
    const char *rest = NULL;
    if (parse(text, &read, fingerprint, &rest)) {
        memcpy(out, fingerprint, sizeof fingerprint);
        return DL_OK;
    }
    uint8_t seed[DL_SERVER_SEED_BYTES];
    dl_secret_server_seed(text, seed);
    enum dl_rc rc = dl_server_key_fingerprint(seed, out, err);
    OPENSSL_cleanse(seed, sizeof seed);
    return rc;
}

void dl_ban_make(const char *secret, const struct dl_ban *ban, char out[DL_BAN_BYTES])
{
    uint8_t key[DIGEST_BYTES], made[DIGEST_BYTES];
    char mac[DL_MAC_BYTES];
    int length = snprintf(out, DL_BAN_BYTES, "%s.%" PRIu32 ".%" PRIu64 ".",
                          holders[ban->is_evaluator ? DL_HOLDER_EVALUATOR : DL_HOLDER_LEARNER], ban->id, ban->expires);
    assert(length > 0 && length + DL_MAC_BYTES <= DL_BAN_BYTES);
    make_key(secret, PURPOSE_BAN, key);
    digest(key, sizeof key, out, (size_t)length, made);
    write_digest(made, mac);
    memcpy(out + length, mac, sizeof mac);
    OPENSSL_cleanse(key, sizeof key);
}

bool dl_ban_check(const char *secret, const char *text, uint64_t now, struct dl_ban *out)
{
    char right[DL_BAN_BYTES];
    uint64_t id = 0;
    struct dl_ban read = {.is_evaluator = text[0] == 'e'};
    const char *at = text + strcspn(text, ".");
    at += *at == '.' ? 1 : 0;
    if (!take_number(&at, UINT32_MAX, &id) || !take_number(&at, UINT64_MAX, &read.expires) || now >= read.expires) {
        return false;
    }
    read.id = (uint32_t)id;
    dl_ban_make(secret, &read, right);
    size_t size = strlen(right);
    if (strlen(text) != size || CRYPTO_memcmp(text, right, size) != 0) {
        return false;
    }
    *out = read;
    return true;
}
