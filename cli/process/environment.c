/* Makes the environment of a process that is about to be started. */
#include "cli/process/environment.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/array.h"
#include "common/mem.h"

/* Takes over `item`, which is "NAME=value"; NULL: there was no memory for it. */
static void append(struct op_environment *environment, char *item)
{
    size_t needed = environment->count + 2; /* With the NULL at the end. */
    if (item == NULL || !dl_array_reserve(environment->items, environment->capacity, needed)) {
        environment->has_failed = true;
        free(item);
        return;
    }
    environment->items[environment->count++] = item;
    environment->items[environment->count] = NULL;
}

void op_environment_init(struct op_environment *environment, char *const *from)
{
    *environment = (struct op_environment){0};
    for (; *from != NULL; from++) {
        append(environment, strdup(*from));
    }
}

void op_environment_release(struct op_environment *environment)
{
    for (size_t i = 0; i < environment->count; i++) {
        free(environment->items[i]);
    }
    free(environment->items);
    *environment = (struct op_environment){0};
}

/* Its place; `count` when it is not set. */
static size_t find(const struct op_environment *environment, const char *name)
{
    size_t length = strlen(name), at = 0;
    while (at < environment->count &&
           (strncmp(environment->items[at], name, length) != 0 || environment->items[at][length] != '=')) {
        at++;
    }
    return at;
}

static void set(struct op_environment *environment, const char *name, const char *fmt, va_list args)
{
    char *item = NULL;
    DL_AUTO_FREE char *value = NULL;
    if (vasprintf(&value, fmt, args) < 0) {
        value = NULL; /* Undefined after a failure. */
    }
    if (value == NULL || asprintf(&item, "%s=%s", name, value) < 0) {
        item = NULL;
    }
    size_t at = find(environment, name);
    if (item != NULL && at < environment->count) {
        free(environment->items[at]);
        environment->items[at] = item;
    } else {
        append(environment, item);
    }
}

void op_environment_set(struct op_environment *environment, const char *name, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    set(environment, name, fmt, args);
    va_end(args);
}

void op_environment_offer(struct op_environment *environment, const char *name, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    if (find(environment, name) == environment->count) {
        set(environment, name, fmt, args);
    }
    va_end(args);
}

const char *op_environment_value(const struct op_environment *environment, const char *name)
{
    size_t at = find(environment, name);
    return at < environment->count ? strchr(environment->items[at], '=') + 1 : NULL;
}

char *const *op_environment_get(const struct op_environment *environment)
{
    return environment->has_failed ? NULL : environment->items;
}
