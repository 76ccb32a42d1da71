/* Reads and writes counts and times with their units (quantity.h). */
#include "common/text/quantity.h"

#include <assert.h>
#include <errno.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"

struct unit {
    const char *name;
    double size;
    bool is_read_only; /* Understood, never written. */
};

/* Ends with a unit without a name. */
static const struct unit counts[] = {{"", 1, false},   {"k", 1e3, false}, {"M", 1e6, false},  {"B", 1e9, false},
                                     {"G", 1e9, true}, {"K", 1e3, true},  {"T", 1e12, false}, {NULL, 0, false}};
static const struct unit times[] = {
    {"s", 1, false},    {"", 1, true},       {"min", 60, false},     {"h", 3600, false},           {"m", 60, true},
    {"ms", 1e-3, true}, {"d", 86400, false}, {"w", 7 * 86400, true}, {"y", 365.25 * 86400, false}, {NULL, 0, false}};

static bool parse(const char *text, const struct unit *units, double *out)
{
    char *end = NULL;
    double value = strtod(text, &end);
    if (end == text || !isfinite(value) || value < 0) {
        return false;
    }
    end += strspn(end, " ");
    for (const struct unit *unit = units; unit->name != NULL; unit++) {
        if (strcmp(end, unit->name) == 0) {
            *out = value * unit->size;
            return isfinite(*out);
        }
    }
    return false;
}

bool dl_whole_parse(const char *text, uint64_t most, uint64_t *out)
{
    char *end = NULL;
    errno = 0;
    *out = strtoull(text, &end, 10);
    return text[0] >= '0' && text[0] <= '9' && *end == 0 && errno == 0 && *out <= most;
}

bool dl_count_parse(const char *text, double *out)
{
    return parse(text, counts, out);
}

bool dl_seconds_parse(const char *text, double *out)
{
    return parse(text, times, out);
}

static const char *text_of(double value, const struct unit *units, const char *space, char out[DL_QUANTITY_MAX])
{
    const struct unit *fits = &units[0];
    assert(fits->name != NULL);
    for (const struct unit *unit = units; unit->name != NULL; unit++) {
        fits = !unit->is_read_only && value >= 0.9995 * unit->size ? unit : fits;
    }
    snprintf(out, DL_QUANTITY_MAX, "%.3g%s%s", value / fits->size, fits->name[0] == 0 ? "" : space, fits->name);
    return out;
}

const char *dl_count_text(double count, char out[DL_QUANTITY_MAX])
{
    return text_of(count, counts, "", out);
}

const char *dl_seconds_text(double seconds, char out[DL_QUANTITY_MAX])
{
    return text_of(seconds, times, " ", out);
}
