/* Writes and parses the table of a job's zones (see zones.h). */
#include "common/zones.h"

#include <stdio.h>
#include <string.h>

#include "common/hash/hash.h"

#define LABEL_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_."

static const char letters[] = "_abcdefghijklmnopqrstuvwxyz"; /* By a zone's number. */
_Static_assert(sizeof letters == DL_ZONES_MAX + 2, "each zone has a letter");

uint8_t dl_zones_add(struct dl_zones *zones, const char *name)
{
    for (uint32_t i = 0; i < zones->count; i++) {
        if (strcmp(zones->names[i], name) == 0) {
            return (uint8_t)(i + 1);
        }
    }
    size_t length = strspn(name, LABEL_CHARACTERS);
    if (zones->count == DL_ZONES_MAX || name[length] != 0 || length >= DL_SPEC_NAME_MAX) {
        return DL_ZONE_UNKNOWN;
    }
    memcpy(zones->names[zones->count++], name, length + 1);
    return (uint8_t)zones->count;
}

const char *dl_zones_name(const struct dl_zones *zones, uint8_t zone)
{
    return zone != DL_ZONE_UNKNOWN ? zones->names[zone - 1] : "";
}

static char *write_letters(const uint8_t *zones, size_t count, char *at)
{
    while (count > 0 && zones[count - 1] == DL_ZONE_UNKNOWN) {
        count--;
    }
    *at++ = ':';
    for (size_t i = 0; i < count; i++) {
        *at++ = letters[zones[i]];
    }
    return at;
}

void dl_zones_write(const struct dl_zones *zones, char out[DL_ZONES_TEXT_MAX])
{
    char *at = out;
    for (uint32_t i = 0; i < zones->count; i++) {
        at += snprintf(at, DL_SPEC_NAME_MAX + 1, "%s%s", i > 0 ? "," : "", zones->names[i]);
    }
    at = write_letters(zones->shards, DL_SPEC_SHARDS_MAX, at);
    *write_letters(zones->learners, DL_SPEC_LEARNERS_MAX, at) = 0;
}

/* These two return where their part ends, or NULL if it is malformed. */
static const char *parse_names(const char *at, struct dl_zones *zones)
{
    for (;; at++) {
        char name[DL_SPEC_NAME_MAX + 1];
        size_t length = strcspn(at, ",:");
        uint32_t next = zones->count + 1;
        snprintf(name, sizeof name, "%.*s", (int)length, at);
        if (dl_zones_add(zones, name) != next) {
            return NULL;
        }
        at += length;
        if (*at != ',') {
            return at;
        }
    }
}

static const char *parse_letters(const char *at, uint32_t names, uint8_t *zones, size_t count)
{
    if (at == NULL || *at++ != ':') {
        return NULL;
    }
    for (size_t i = 0; *at != 0 && *at != ':'; i++, at++) {
        const char *letter = memchr(letters, *at, names + 1);
        if (letter == NULL || i == count) {
            return NULL;
        }
        zones[i] = (uint8_t)(letter - letters);
    }
    return at;
}

enum dl_rc dl_zones_parse(const char *text, struct dl_zones *out, struct dl_err *err)
{
    struct dl_zones zones = {0};
    const char *at = parse_names(text, &zones);
    at = parse_letters(at, zones.count, zones.shards, DL_SPEC_SHARDS_MAX);
    at = parse_letters(at, zones.count, zones.learners, DL_SPEC_LEARNERS_MAX);
    if (at == NULL || *at != 0) {
        return dl_err_set(err, DL_EINVAL,
                          "give up to %d different zones, then a letter for each shard and each learner, or _ if it is "
                          "unknown: POST /zones?table=east,west:aab:a_b",
                          DL_ZONES_MAX);
    }
    *out = zones;
    return DL_OK;
}

uint32_t dl_zones_digest(const char *text)
{
    return (uint32_t)dl_hash64(text, strlen(text), 0) | (DL_ZONES_UNTOLD + 1);
}
