/* Writes and parses invitation files. */
#include "common/auth/invitation.h"

#include <cjson/cJSON.h>
#include <inttypes.h>
#include <string.h>

#include "common/auth/grants.h"
#include "common/buf.h"
#include "common/mem.h"

#define FORMAT 1
#define SCHEME "https://"
#define LABEL_CHARACTERS "abcdefghijklmnopqrstuvwxyz0123456789-"
#define HOST_MAX 253
#define SHARDS_MAX 64                    /* DL_SPEC_SHARDS_MAX */
#define EXPIRES_MAX UINT64_C(9000000000) /* Fits 64 bits in nanoseconds. */

enum dl_rc dl_invitation_url(const char *text, char out[DL_INVITATION_URL_MAX], struct dl_err *err)
{
    const char *host = strncmp(text, SCHEME, strlen(SCHEME)) == 0 ? text + strlen(SCHEME) : text;
    size_t length = strspn(host, LABEL_CHARACTERS "._ABCDEFGHIJKLMNOPQRSTUVWXYZ");
    if (host[0] == '[') {
        length = 1 + strspn(host + 1, "0123456789abcdefABCDEF:.");
        length = length > 1 && host[length] == ']' ? length + 1 : 0;
    }
    const char *rest = host + length;
    unsigned long port = 443;
    if (rest[0] == ':') {
        port = strtoul(rest + 1, NULL, 10);
        rest += 1 + strspn(rest + 1, "0123456789");
    }
    if (length == 0 || length > HOST_MAX || port == 0 || port > UINT16_MAX ||
        (rest[0] != 0 && strcmp(rest, "/") != 0)) {
        return dl_err_set(err, DL_EINVAL, "invalid address '%.100s': use https://HOST or https://HOST:PORT", text);
    }
    snprintf(out, DL_INVITATION_URL_MAX, SCHEME "%.*s:%u", (int)length, host, (uint16_t)port);
    return DL_OK;
}

char *dl_invitation_endpoints(const struct dl_invitation *invitation)
{
    struct dl_buf text;
    dl_buf_init(&text, DL_INVITATION_BYTES_MAX);
    for (uint32_t i = 0; i < invitation->shards; i++) {
        dl_buf_printf(&text, "%swss://%s/shards/%u", i > 0 ? "," : "", invitation->url + strlen(SCHEME), i);
    }
    return dl_buf_take(&text);
}

void dl_invitation_release(struct dl_invitation *invitation)
{
    free(invitation->manifest);
    free(invitation->ca);
    explicit_bzero(invitation, sizeof *invitation);
}

/* Covers everything but the URL, which a site may have to change for a tunnel of its own. */
static void checksum(const struct dl_invitation *invitation, char out[DL_MAC_BYTES])
{
    char fields[512], manifest[DL_MAC_BYTES], ca[DL_MAC_BYTES];
    dl_mac(invitation->token, invitation->manifest, manifest);
    dl_mac(invitation->token, invitation->ca != NULL ? invitation->ca : "", ca);
    snprintf(fields, sizeof fields, "%s %s %u %u %u %" PRIu64 " %s %s", invitation->job, invitation->site,
             invitation->shards, invitation->first_learner, invitation->learners, invitation->expires, manifest, ca);
    dl_mac(invitation->token, fields, out);
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

static bool add(cJSON *object, const char *key, const char *text)
{
    return cJSON_AddStringToObject(object, key, text) != NULL;
}

/* Takes `json`, which cJSON has laid out with tabs. Without literal spaces and quote marks in its strings, a reader may
 * drop all those that a mail program has added or changed. */
static char *escape_spaces(char *json)
{
    struct dl_buf text;
    dl_buf_init(&text, 8 * (size_t)DL_INVITATION_BYTES_MAX);
    for (const char *at = json; at != NULL && *at != 0; at++) {
        if (*at == ' ' || *at == '>') {
            dl_buf_printf(&text, "\\u%04x", (unsigned)*at);
        } else {
            dl_buf_append(&text, at, 1);
        }
    }
    bool has_text = json != NULL;
    free(json);
    return has_text ? dl_buf_take(&text) : NULL;
}

char *dl_invitation_text(const struct dl_invitation *invitation)
{
    char sum[DL_MAC_BYTES], name[2 * DL_INVITATION_NAME_MAX], fields[1024];
    checksum(invitation, sum);
    snprintf(name, sizeof name, "%s-%s", invitation->job, invitation->site);
    /* Valid names and URLs have no characters that JSON escapes. */
    snprintf(fields, sizeof fields,
             "{\"format\":%d,\"job\":\"%s\",\"site\":\"%s\",\"url\":\"%s\",\"shards\":%u,\"firstLearner\":%u,"
             "\"learners\":%u,\"expires\":%" PRIu64 ",\"checksum\":\"%s\"}",
             FORMAT, invitation->job, invitation->site, invitation->url, invitation->shards, invitation->first_learner,
             invitation->learners, invitation->expires, sum);
    cJSON *root = cJSON_CreateObject();
    bool is_whole = add(root, "apiVersion", "v1") && add(root, "kind", "Secret") &&
                    add(cJSON_AddObjectToObject(root, "metadata"), "name", name) &&
                    add(root, "type", DL_INVITATION_TYPE);
    cJSON *data = cJSON_AddObjectToObject(root, "stringData");
    is_whole = is_whole && add(data, DL_INVITATION_KEY, fields) &&
               add(data, DL_INVITATION_KEY_TOKEN, invitation->token) &&
               add(data, DL_INVITATION_KEY_JOB, invitation->manifest) &&
               (invitation->ca == NULL || add(data, DL_INVITATION_KEY_CA, invitation->ca));
    char *text = is_whole ? escape_spaces(cJSON_Print(root)) : NULL;
    cJSON_Delete(root);
    return text;
}

/* --- parsing ------------------------------------------------------------------------------------------------------ */

static enum dl_rc damaged(struct dl_err *err, const char *why)
{
    return dl_err_set(err, DL_EINVAL, "the invitation is damaged (%s): ask the job's owner to send the file again",
                      why);
}

static const char *text_of(const cJSON *object, const char *key)
{
    return cJSON_GetStringValue(cJSON_GetObjectItemCaseSensitive(object, key));
}

/* 0: missing or out of range. */
static uint64_t number_of(const cJSON *object, const char *key, uint64_t most)
{
    double value = cJSON_GetNumberValue(cJSON_GetObjectItemCaseSensitive(object, key));
    return value >= 1 && value <= (double)most ? (uint64_t)value : 0;
}

static bool copy_word(const char *text, const char *characters, char *out, size_t size)
{
    size_t length = text != NULL ? strspn(text, characters) : 0;
    if (length == 0 || length >= size || text[length] != 0) {
        return false;
    }
    memcpy(out, text, length + 1);
    return true;
}

static enum dl_rc read_fields(const cJSON *fields, const struct dl_invitation_parts *parts, struct dl_invitation *out,
                              struct dl_err *err)
{
    uint64_t format = number_of(fields, "format", UINT32_MAX);
    if (format > FORMAT) {
        return dl_err_set(err, DL_EUNSUPPORTED, "the invitation was written by a newer version: upgrade diloco");
    }
    const char *url = text_of(fields, "url"), *stated = text_of(fields, "checksum");
    out->shards = (uint32_t)number_of(fields, "shards", SHARDS_MAX);
    out->first_learner = (uint32_t)number_of(fields, "firstLearner", DL_GRANT_IDS_MAX);
    out->learners = (uint32_t)number_of(fields, "learners", DL_GRANT_IDS_MAX - out->first_learner);
    out->expires = number_of(fields, "expires", EXPIRES_MAX);
    if (format == 0 || out->shards == 0 || out->first_learner == 0 || out->learners == 0 || out->expires == 0 ||
        stated == NULL || !copy_word(text_of(fields, "job"), LABEL_CHARACTERS, out->job, sizeof out->job) ||
        !copy_word(text_of(fields, "site"), LABEL_CHARACTERS, out->site, DL_SITE_NAME_MAX) ||
        !copy_word(parts->token, LABEL_CHARACTERS ".", out->token, sizeof out->token)) {
        return damaged(err, "a field is missing or invalid");
    }
    if (url == NULL || dl_invitation_url(url, out->url, err) != DL_OK) {
        return damaged(err, "its URL is invalid");
    }
    out->manifest = strdup(parts->manifest);
    out->ca = parts->ca != NULL ? strdup(parts->ca) : NULL;
    if (out->manifest == NULL || (parts->ca != NULL && out->ca == NULL)) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the invitation");
    }
    char sum[DL_MAC_BYTES];
    checksum(out, sum);
    return strcmp(sum, stated) == 0 ? DL_OK : damaged(err, "its checksum does not match");
}

enum dl_rc dl_invitation_from_parts(const struct dl_invitation_parts *parts, struct dl_invitation *out,
                                    struct dl_err *err)
{
    if (parts->invitation == NULL || parts->token == NULL || parts->manifest == NULL) {
        return damaged(err, "a part is missing, or this is another kind of file");
    }
    struct dl_invitation parsed = {0};
    cJSON *fields = cJSON_Parse(parts->invitation);
    enum dl_rc rc = read_fields(fields, parts, &parsed, err);
    cJSON_Delete(fields);
    if (rc == DL_OK) {
        *out = parsed;
    } else {
        dl_invitation_release(&parsed);
    }
    return rc;
}

static enum dl_rc parse_secret(const char *text, struct dl_invitation *out, struct dl_err *err)
{
    cJSON *root = cJSON_Parse(text);
    if (root == NULL) {
        return damaged(err, "it is truncated or not JSON");
    }
    const cJSON *data = cJSON_GetObjectItemCaseSensitive(root, "stringData");
    const struct dl_invitation_parts parts = {.invitation = text_of(data, DL_INVITATION_KEY),
                                              .token = text_of(data, DL_INVITATION_KEY_TOKEN),
                                              .manifest = text_of(data, DL_INVITATION_KEY_JOB),
                                              .ca = text_of(data, DL_INVITATION_KEY_CA)};
    enum dl_rc rc = dl_invitation_from_parts(&parts, out, err);
    cJSON_Delete(root);
    return rc;
}

/* What a repair puts in place of a space and of a line break. */
struct repair {
    const char *space, *line_break;
};

/* Undoes a mail program's changes: text around the file, quote marks, no-break spaces and wrapped lines. `out` has room
 * for `text`. */
static void unwrap(const char *text, struct repair repair, char *out)
{
    static const char no_break_space[] = "\xc2\xa0";
    for (const char *at = text + strcspn(text, "{"); *at != 0; at++) {
        if (*at == '\n') {
            out = stpcpy(out, repair.line_break);
            while (at[1] == '>') {
                at += at[2] == ' ' ? 2 : 1;
            }
        } else if (*at == ' ' || *at == '\t' || strncmp(at, no_break_space, strlen(no_break_space)) == 0) {
            out = stpcpy(out, repair.space);
            at += *at == no_break_space[0] ? 1 : 0;
        } else if (*at != '\r') {
            *out++ = *at;
        }
    }
    *out = 0;
}

enum dl_rc dl_invitation_parse(const char *text, size_t size, struct dl_invitation *out, struct dl_err *err)
{
    /* The first suits every file that we write. Older ones have spaces in their strings, so it matters whether lines
     * were cut anywhere or at spaces. The checksum tells which repair is right. */
    static const struct repair repairs[] = {{"", ""}, {" ", ""}, {" ", " "}};
    DL_AUTO_FREE char *terminated = size <= DL_INVITATION_BYTES_MAX ? strndup(text, size) : NULL;
    DL_AUTO_FREE char *repaired = terminated != NULL ? strdup(terminated) : NULL;
    enum dl_rc rc = parse_secret(terminated, out, err);
    for (size_t i = 0; i < DL_COUNT_OF(repairs) && rc == DL_EINVAL && repaired != NULL; i++) {
        unwrap(terminated, repairs[i], repaired);
        rc = parse_secret(repaired, out, err);
    }
    return rc;
}
