/* The public functions up to diloco_join: options are checked, tensors and state registered. */
#include <assert.h>
#include <errno.h>
#include <limits.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/random.h>
#include <unistd.h>

#include "common/env.h"
#include "common/mem.h"
#include "common/transport/stream.h"
#include "common/wire/table.h"
#include "worker/link/diloco_internal.h"

#define JOIN_TIMEOUT_DEFAULT_S 1800.0
#define UID_HOST_MAX 40
/* The structs as they were at first, which programs built with that header pass. */
#define OPTIONS_FIRST_BYTES offsetof(struct diloco_options, incarnation)
#define STRUCT_BYTES_MAX 4096
#define MEMORY_FIRST_BYTES (offsetof(struct diloco_memory, release) + sizeof(void (*)(void *, void *)))
#define SHARDS_FIRST_BYTES offsetof(struct diloco_shards, abilities)
#define INFO_FIRST_BYTES (offsetof(struct diloco_info, recovered_step) + sizeof(uint64_t))

int wk_set_error(struct diloco_error *error, int code, const char *fmt, ...)
{
    if (error != NULL) {
        va_list args;
        va_start(args, fmt);
        vsnprintf(error->text, sizeof error->text, fmt, args);
        va_end(args);
        error->code = code;
    }
    return code;
}

int wk_from_err(struct diloco_error *error, const struct dl_err *err)
{
    return wk_set_error(error, err->rc == DL_ENOMEM ? DILOCO_ENOMEM : DILOCO_EINVAL, "%s", err->text);
}

static int copy_name(char *out, size_t out_bytes, const char *text, const char *what, struct diloco_error *error)
{
    size_t length = strlen(text);
    if (length == 0 || length >= out_bytes) {
        return wk_set_error(error, DILOCO_EINVAL, "open: %s must have 1 to %zu characters", what, out_bytes - 1);
    }
    memcpy(out, text, length + 1);
    return DILOCO_CONTINUE;
}

/* host:pid:random, so that people find the process and no other has the same: in containers process ids are equal, and
 * hosts may be. Of a long host name the end is kept, where pods of one set differ. */
static int set_uid(struct diloco *d, const struct diloco_options *options, struct diloco_error *error)
{
    /* Whoever starts learners knows them by the names that it gave. */
    const char *given = options->role == DILOCO_LEARNER ? getenv(DL_ENV_UID) : NULL;
    const char *uid = options->uid != NULL ? options->uid : given;
    if (uid != NULL) {
        return copy_name(d->uid, sizeof d->uid, uid, "uid", error);
    }
    char host[HOST_NAME_MAX + 1] = "";
    uint32_t random = 0;
    if (gethostname(host, sizeof host) != 0 || host[0] == 0) {
        snprintf(host, sizeof host, "unknown");
    }
    host[sizeof host - 1] = 0;
    size_t length = strlen(host);
    ssize_t got = getrandom(&random, sizeof random, 0);
    assert(got == (ssize_t)sizeof random);
    snprintf(d->uid, sizeof d->uid, "%s:%ld:%08x", host + (length > UID_HOST_MAX ? length - UID_HOST_MAX : 0),
             (long)getpid(), random);
    return DILOCO_CONTINUE;
}

static uint64_t incarnation_of(const struct diloco_options *options)
{
    const char *text = options->incarnation == 0 ? getenv(DL_ENV_INCARNATION) : NULL;
    uint64_t count = text == NULL ? options->incarnation : strtoull(text, NULL, 10);
    return DL_MIN(count, DL_WIRE_COUNTER_MAX);
}

static int init_shared(struct wk_hub *hub, struct diloco_error *error)
{
    pthread_condattr_t attributes;
    pthread_condattr_init(&attributes);
    pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC);
    pthread_mutex_init(&hub->lock, NULL);
    pthread_cond_init(&hub->changed, &attributes);
    pthread_condattr_destroy(&attributes);
    hub->wake_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (hub->wake_fd < 0) {
        return wk_set_error(error, DILOCO_ENOMEM, "open: no file descriptor for the library's wake-up: %s",
                            strerror(errno));
    }
    return DILOCO_CONTINUE;
}

/* Copies a text that may be NULL. False: no memory. */
static bool copy_text(const char *text, char **out)
{
    *out = text != NULL ? strdup(text) : NULL;
    return text == NULL || *out != NULL;
}

/* The relay shows a key that is made from the site's token, which only it and the site's learners have. */
static int set_relay(struct wk_hub *hub, const struct diloco_options *options, struct diloco_error *error)
{
    const char *url = getenv(DL_ENV_RELAY);
    if (url == NULL || url[0] == 0 || options->token == NULL) {
        return DILOCO_CONTINUE;
    }
    uint8_t seed[DL_SERVER_SEED_BYTES];
    uint32_t count = 0;
    struct dl_err err;
    dl_secret_server_seed(options->token, seed);
    hub->relay_key.is_only = true;
    enum dl_rc rc = dl_server_key_fingerprint(seed, hub->relay_key.fingerprint, &err);
    explicit_bzero(seed, sizeof seed);
    if (rc != DL_OK || dl_endpoints_parse(url, 1, &hub->relay, &count, &err) != DL_OK) {
        dl_err_wrap(&err, DL_ENV_RELAY);
        return wk_from_err(error, &err);
    }
    return DILOCO_CONTINUE;
}

static int set_security(struct diloco *d, const struct diloco_options *options, struct diloco_error *error)
{
    struct wk_hub *hub = &d->hub;
    if (!copy_text(options->token, &hub->token) || !copy_text(options->ca_file, &hub->ca_file) ||
        !copy_text(options->cert_file, &hub->cert_file) || !copy_text(options->key_file, &hub->key_file)) {
        return wk_set_error(error, DILOCO_ENOMEM, "open: no memory");
    }
    if ((options->cert_file == NULL) != (options->key_file == NULL)) {
        return wk_set_error(error, DILOCO_EINVAL, "open: a client certificate needs both cert_file and key_file");
    }
    bool tls = hub->relay.tls;
    for (uint32_t i = 0; i < hub->shards; i++) {
        tls = tls || hub->endpoints[i].tls;
    }
    struct dl_err err;
    if (tls && (dl_tls_new(options->ca_file, options->cert_file, options->key_file, &hub->tls, &err) != DL_OK ||
                (hub->token != NULL && dl_credential_server(hub->token, hub->syncer.fingerprint, &err) != DL_OK))) {
        return wk_from_err(error, &err);
    }
    return DILOCO_CONTINUE;
}

static int fill(struct diloco *d, const struct diloco_options *options, struct diloco_error *error)
{
    struct dl_err err;
    int code = init_shared(&d->hub, error);
    if (code == DILOCO_CONTINUE) {
        code = copy_name(d->job, sizeof d->job, options->job, "job", error);
    }
    if (code == DILOCO_CONTINUE) {
        code = set_uid(d, options, error);
    }
    if (code == DILOCO_CONTINUE &&
        dl_endpoints_parse(options->endpoints, DL_SPEC_SHARDS_MAX, d->hub.endpoints, &d->hub.shards, &err) != DL_OK) {
        code = wk_from_err(error, &err);
    }
    for (uint32_t i = 0; code == DILOCO_CONTINUE && i < d->hub.shards; i++) {
        const struct dl_endpoint *endpoint = &d->hub.endpoints[i];
        if (dl_proxy_find(endpoint->host, endpoint->tls, &d->hub.proxies[i], &err) != DL_OK) {
            code = wk_from_err(error, &err);
        }
    }
    if (code == DILOCO_CONTINUE) {
        code = set_relay(&d->hub, options, error);
    }
    if (code == DILOCO_CONTINUE) {
        code = set_security(d, options, error);
    }
    snprintf(d->trainer, sizeof d->trainer, "%s", options->trainer == NULL ? "" : options->trainer);
    d->learner = options->learner;
    d->incarnation = incarnation_of(options);
    d->info_size = options->info_size == 0 ? INFO_FIRST_BYTES : DL_MIN(options->info_size, sizeof(struct diloco_info));
    d->role = options->role;
    d->has_own_join_timeout = options->join_timeout_seconds > 0;
    double timeout = d->has_own_join_timeout ? options->join_timeout_seconds : options->assumed_join_timeout_seconds;
    d->join_timeout_seconds = timeout > 0 ? DL_MIN(timeout, WK_TIMEOUT_MAX_S) : JOIN_TIMEOUT_DEFAULT_S;
    d->hub.log = options->log;
    d->hub.log_context = options->log_context;
    d->watchdog = (struct wk_watchdog){.exits = d->incarnation != 0, .job = d->job};
    if (code == DILOCO_CONTINUE && wk_watchdog_init(&d->watchdog, &err) != DL_OK) {
        code = wk_from_err(error, &err);
    }
    struct wk_recovery_options serve = {options->serve_listen, options->serve_address};
    if (code == DILOCO_CONTINUE && d->role == DILOCO_LEARNER &&
        wk_recovery_serve(&d->recovery, &d->hub, &serve, &err) != DL_OK) {
        code = wk_from_err(error, &err);
    }
    return code;
}

/* Takes a caller's struct of `size` bytes as ours of `our_size`. An older program's lacks the last fields: these are 0.
 * A newer program's may have more, if it leaves them 0. */
static bool take_struct(const void *given, uint32_t size, size_t first_size, void *ours, size_t our_size)
{
    const char *bytes = given;
    bool is_known = size >= first_size && size <= STRUCT_BYTES_MAX;
    for (size_t i = our_size; is_known && i < size; i++) {
        is_known = bytes[i] == 0;
    }
    memset(ours, 0, our_size);
    memcpy(ours, given, is_known ? DL_MIN((size_t)size, our_size) : 0);
    return is_known;
}

int diloco_open(const struct diloco_options *given, struct diloco **out, struct diloco_error *error)
{
    struct diloco_options taken;
    const struct diloco_options *options = &taken;
    if (given == NULL || out == NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "open: options and out are needed");
    }
    if (!take_struct(given, given->struct_size, OPTIONS_FIRST_BYTES, &taken, sizeof taken)) {
        return wk_set_error(error, DILOCO_EINVAL,
                            "open: struct_size is %u, which is not sizeof(struct diloco_options), or the program uses "
                            "options that libdiloco " DILOCO_VERSION " does not know",
                            given->struct_size);
    }
    if (options->job == NULL || options->endpoints == NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "open: job and endpoints are needed");
    }
    if (options->role != DILOCO_LEARNER && options->role != DILOCO_EVALUATOR) {
        return wk_set_error(error, DILOCO_EINVAL, "open: unknown role %d", (int)options->role);
    }
    struct diloco *d = calloc(1, sizeof *d);
    if (d == NULL) {
        return wk_set_error(error, DILOCO_ENOMEM, "open: no memory");
    }
    int code = fill(d, options, error);
    if (code != DILOCO_CONTINUE) {
        diloco_close(d);
        return code;
    }
    *out = d;
    return DILOCO_CONTINUE;
}

static bool grow_table(struct diloco *d)
{
    if (d->tensor_count < d->tensor_capacity) {
        return true;
    }
    uint32_t capacity = d->tensor_capacity == 0 ? 64 : 2 * d->tensor_capacity;
    struct dl_tensor *tensors = realloc(d->tensors, capacity * sizeof *tensors);
    if (tensors != NULL) {
        d->tensors = tensors;
    }
    float **data = realloc(d->data, capacity * sizeof *data);
    if (data != NULL) {
        d->data = data;
    }
    if (tensors == NULL || data == NULL) {
        return false;
    }
    d->tensor_capacity = capacity;
    return true;
}

int diloco_use_memory(struct diloco *d, const struct diloco_memory *memory, struct diloco_error *error)
{
    struct diloco_memory taken;
    if (d == NULL || memory == NULL || d->phase != WK_PHASE_OPEN || d->net != NULL || d->tensor_count > 0) {
        return wk_set_error(error, DILOCO_EINVAL, "use memory: once a handle, before the first diloco_register");
    }
    if (!take_struct(memory, memory->struct_size, MEMORY_FIRST_BYTES, &taken, sizeof taken)) {
        return wk_set_error(error, DILOCO_EINVAL,
                            "use memory: struct_size is %u, which is not sizeof(struct diloco_memory), or the program "
                            "uses functions that libdiloco " DILOCO_VERSION " does not know",
                            memory->struct_size);
    }
    bool reaches_tensors = d->shards.begin != NULL || (taken.read != NULL && taken.write != NULL);
    if (!reaches_tensors || (taken.allocate == NULL) != (taken.release == NULL) ||
        (taken.read_state == NULL) != (taken.write_state == NULL)) {
        return wk_set_error(
            error, DILOCO_EINVAL,
            "use memory: read and write are needed; allocate and release, and read_state and write_state, "
            "only together");
    }
    d->memory = taken;
    return DILOCO_CONTINUE;
}

int diloco_configure_watchdog(struct diloco *d, const struct diloco_watchdog *watchdog, struct diloco_error *error)
{
    struct diloco_watchdog taken;
    if (d == NULL || watchdog == NULL || d->net != NULL ||
        !take_struct(watchdog, watchdog->struct_size, sizeof taken, &taken, sizeof taken)) {
        return wk_set_error(error, DILOCO_EINVAL, "configure watchdog: a struct_size is needed, before diloco_join");
    }
    if (taken.stack_signal < 0 || taken.stack_signal > SIGRTMAX || !(taken.min_seconds >= 0)) {
        return wk_set_error(error, DILOCO_EINVAL, "configure watchdog: no signal %d, or min_seconds %g is negative",
                            taken.stack_signal, taken.min_seconds);
    }
    d->watchdog.stack_signal = taken.stack_signal;
    d->watchdog.hang.min_ns = (int64_t)(DL_MIN(taken.min_seconds, WK_TIMEOUT_MAX_S) * 1e9);
    return DILOCO_CONTINUE;
}

int diloco_use_shards(struct diloco *d, const struct diloco_shards *shards, struct diloco_error *error)
{
    struct diloco_shards taken;
    if (d == NULL || shards == NULL || d->net != NULL || d->tensor_count > 0) {
        return wk_set_error(error, DILOCO_EINVAL, "use shards: call it before the first diloco_register");
    }
    if (!take_struct(shards, shards->struct_size, SHARDS_FIRST_BYTES, &taken, sizeof taken) || taken.begin == NULL ||
        taken.wait == NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "use shards: set begin, wait, and struct_size to %zu", sizeof taken);
    }
    d->shards = taken;
    return DILOCO_CONTINUE;
}

int diloco_register(struct diloco *d, const char *name, float *data, int rank, const uint64_t *shape,
                    enum diloco_tensor_role role, uint32_t layer, struct diloco_error *error)
{
    if (d == NULL || name == NULL || shape == NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "register: handle, name and shape are needed");
    }
    if ((data == NULL) != (d->memory.read != NULL || d->shards.begin != NULL)) {
        return wk_set_error(error, DILOCO_EINVAL,
                            "register %.130s: data is needed, and only after diloco_use_memory NULL", name);
    }
    if (d->phase != WK_PHASE_OPEN || d->net != NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "register %s: register every tensor before diloco_join", name);
    }
    if (rank < 1 || rank > DL_TENSOR_RANK_MAX || (unsigned)role > DILOCO_DISCRETE) {
        return wk_set_error(error, DILOCO_EINVAL, "register %s: rank %d (1 to %d) or role %d is wrong", name, rank,
                            DL_TENSOR_RANK_MAX, (int)role);
    }
    if (strlen(name) >= DL_TENSOR_NAME_MAX || d->tensor_count == DL_TENSORS_MAX) {
        return wk_set_error(error, DILOCO_EINVAL, "register %.130s: name too long, or more than %d tensors", name,
                            DL_TENSORS_MAX);
    }
    if (!grow_table(d)) {
        return wk_set_error(error, DILOCO_ENOMEM, "register %s: no memory", name);
    }
    struct dl_tensor *tensor = &d->tensors[d->tensor_count];
    *tensor = (struct dl_tensor){.rank = (uint32_t)rank, .layer = layer};
    memcpy(tensor->name, name, strlen(name) + 1);
    memcpy(tensor->shape, shape, (size_t)rank * sizeof *shape);
    static_assert((int)DILOCO_DISCRETE == (int)DL_TENSOR_DISCRETE, "the public roles are those of the layout");
    tensor->role = (enum dl_tensor_role)role;
    d->data[d->tensor_count++] = data;
    return DILOCO_CONTINUE;
}

int diloco_describe_model(struct diloco *d, const void *bytes, uint64_t size, struct diloco_error *error)
{
    if (d == NULL || bytes == NULL || d->net != NULL || size > DL_DESCRIPTION_BYTES_MAX) {
        return wk_set_error(error, DILOCO_EINVAL, "describe model: at most %u bytes, before diloco_join",
                            DL_DESCRIPTION_BYTES_MAX);
    }
    d->description = (struct dl_bytes_view){bytes, size};
    return DILOCO_CONTINUE;
}

int diloco_lease_data(struct diloco *d, uint32_t sequences, struct diloco_error *error)
{
    if (d == NULL || d->net != NULL || d->role != DILOCO_LEARNER) {
        return wk_set_error(error, DILOCO_EINVAL, "lease data: for a learner, before diloco_join");
    }
    if (sequences < 1 || sequences > DL_WIRE_BATCH_MAX) {
        return wk_set_error(error, DILOCO_EINVAL, "lease data: %u sequences in a step, 1 to %u are possible", sequences,
                            DL_WIRE_BATCH_MAX);
    }
    d->batch = sequences;
    return DILOCO_CONTINUE;
}

int diloco_begin_with(struct diloco *d, int (*first)(void *context), void *context, struct diloco_error *error)
{
    if (d == NULL || first == NULL || d->net != NULL || d->role != DILOCO_LEARNER) {
        return wk_set_error(error, DILOCO_EINVAL, "begin with: for a learner, with a function, before diloco_join");
    }
    d->fill = first;
    d->fill_context = context;
    return DILOCO_CONTINUE;
}

int diloco_describe_data(struct diloco *d, const char *words, struct diloco_error *error)
{
    if (d == NULL || words == NULL || d->net != NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "describe data: handle and words are needed, before diloco_join");
    }
    if (strlen(words) >= sizeof d->data_identity) {
        return wk_set_error(error, DILOCO_EINVAL, "describe data: %zu characters, at most %zu are possible",
                            strlen(words), sizeof d->data_identity - 1);
    }
    snprintf(d->data_identity, sizeof d->data_identity, "%s", words);
    return DILOCO_CONTINUE;
}

int diloco_register_state(struct diloco *d, const char *name, void *data, uint64_t bytes, struct diloco_error *error)
{
    struct dl_err err;
    if (d == NULL || name == NULL || (data == NULL && d->memory.read_state == NULL)) {
        return wk_set_error(
            error, DILOCO_EINVAL,
            "register state: handle, name and data are needed; data may be NULL after diloco_use_memory "
            "with read_state and write_state");
    }
    if (d->phase != WK_PHASE_OPEN || d->net != NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "register state %.130s: before diloco_join", name);
    }
    return wk_recovery_register(&d->recovery, name, data, bytes, &err) == DL_OK ? DILOCO_CONTINUE
                                                                                : wk_from_err(error, &err);
}

int diloco_stream_state(struct diloco *d, const struct diloco_state_stream *stream, struct diloco_error *error)
{
    struct diloco_state_stream taken;
    struct dl_err err;
    if (d == NULL || stream == NULL || d->phase != WK_PHASE_OPEN || d->net != NULL) {
        return wk_set_error(error, DILOCO_EINVAL, "stream state: handle and stream are needed, before diloco_join");
    }
    if (!take_struct(stream, stream->struct_size, offsetof(struct diloco_state_stream, expendable_parts), &taken,
                     sizeof taken)) {
        return wk_set_error(error, DILOCO_EINVAL,
                            "stream state: struct_size is %u, which is not sizeof(struct diloco_state_stream)",
                            stream->struct_size);
    }
    return wk_recovery_stream(&d->recovery, &taken, &err) == DL_OK ? DILOCO_CONTINUE : wk_from_err(error, &err);
}
