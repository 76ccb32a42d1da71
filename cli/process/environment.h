/* op_environment: the environment of a process that is about to be started: this process's own, with changes.
 *
 * Lack of memory sticks: ask once, with op_environment_get. Pure but for reading `environ`; one thread. Layer
 * cli. */
#ifndef OP_LOCAL_ENVIRONMENT_H
#define OP_LOCAL_ENVIRONMENT_H

#include <stdbool.h>
#include <stddef.h>

#include "common/err.h"

struct op_environment {
    char **items; /* "NAME=value", NULL at the end; all owned. */
    size_t count, capacity;
    bool has_failed;
};

/* Begins with a copy of `from` (such as `environ`). */
void op_environment_init(struct op_environment *environment, char *const *from);
void op_environment_release(struct op_environment *environment);

/* Sets a variable, whatever it was. */
void op_environment_set(struct op_environment *environment, const char *name, const char *fmt, ...) DL_PRINTF(3, 4);

/* Sets a variable that is not set yet: what the user has chosen stays. */
void op_environment_offer(struct op_environment *environment, const char *name, const char *fmt, ...) DL_PRINTF(3, 4);

/* The value, borrowed until the next change; NULL: not set. */
const char *op_environment_value(const struct op_environment *environment, const char *name);

/* For execve, borrowed until the next change. NULL: there was no memory for all of it. */
char *const *op_environment_get(const struct op_environment *environment);

#endif
