/* What learner and evaluator do alike before they train or measure: read the manifest and the token, and join. */
#include "worker/train/session.h"

#include <ctype.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/os/machine.h"
#include "common/wire/wire.h"
#include "worker/train/stop.h"
#include "worker/train/trainer.h"

#define OVER_INTERVAL_NS (100 * DL_NS_PER_MS) /* Asking takes the lock that the network thread needs. */
#define LEASE_STEPS 128                       /* The syncer's default. */
#define PACED_PASSES_MAX 16                   /* After more passes, one visit more or less to an item is no loss. */

enum dl_rc wk_session_load(struct wk_session *session, const struct wk_args *args, struct dl_err *err)
{
    *session = (struct wk_session){.args = args};
    static struct dl_spec_warnings warnings; /* Large, and once a process. */
    enum dl_rc rc = dl_spec_load(args->job, &session->spec, &warnings, err);
    if (rc == DL_OK && args->token_file != NULL) {
        rc = dl_secret_read(args->token_file, session->token, err);
    }
    if (rc != DL_OK) {
        return rc;
    }
    char who[32] = "evaluator";
    if (args->command == WK_LEARN && args->learner >= 0) {
        snprintf(who, sizeof who, "learner/%d", args->learner);
    } else if (args->command == WK_LEARN) {
        snprintf(who, sizeof who, "learner");
    }
    dl_log_init(session->spec->name, who, args->log_level);
    for (uint32_t i = 0; i < warnings.count; i++) {
        dl_debug("manifest: %s", warnings.text[i]);
    }
    return wk_stop_init(args->grace_seconds, err);
}

static void log_line(void *context, int level, const char *line)
{
    (void)context;
    dl_log(level <= 0 ? DL_LOG_DEBUG : level >= 3 ? DL_LOG_ERROR : (enum dl_log_level)level, "%s", line);
}

static int register_state(struct diloco *diloco, struct wk_trainer *trainer, struct diloco_error *error)
{
    int code = DILOCO_CONTINUE;
    uint32_t count = trainer == NULL ? 0 : wk_trainer_state_count(trainer);
    for (uint32_t i = 0; code == DILOCO_CONTINUE && i < count; i++) {
        struct wk_trainer_state state;
        wk_trainer_state(trainer, i, &state);
        code = diloco_register_state(diloco, state.name, state.data, state.bytes, error);
    }
    return code;
}

/* Has the job complete its last pass over the data, if it may reach the end of one. Other jobs keep long leases
 * throughout, with which their learners outlast an outage of the syncer. */
static int pace_data(struct wk_session *session, const struct wk_dataset *dataset, struct diloco_error *error)
{
    const struct dl_training_spec *training = &session->spec->training;
    struct wk_dataset_view view;
    wk_dataset_view(dataset, &view);
    double pass = (double)view.training_sequences, paid = (double)training->token_budget / view.sequence_length;
    double lease =
        training->data.lease_sequences > 0 ? training->data.lease_sequences : LEASE_STEPS * training->batch_sequences;
    double held = 1.5 * lease * session->spec->learners.replicas; /* The next lease is requested at half of one. */
    bool is_needed = paid > 0 && paid + held >= pass && paid <= PACED_PASSES_MAX * pass;
    return is_needed ? diloco_pace_data(session->diloco, view.training_sequences, error) : DILOCO_CONTINUE;
}

/* The ensemble has no parameters yet, and begins with this learner's. */
static int first_weights(void *context)
{
    struct wk_session *session = context;
    return wk_trainer_first_weights(session->trainer, &session->weights) == DL_OK ? 0 : -1;
}

int wk_session_join(struct wk_session *session, enum diloco_role role, struct wk_model *model,
                    const struct wk_dataset *dataset, struct wk_trainer *source, struct diloco_info *info,
                    struct diloco_error *error)
{
    const struct wk_args *args = session->args;
    char trainer[WK_TRAINER_NAME_MAX];
    wk_trainer_name(trainer);
    struct diloco_options options = {
        .struct_size = sizeof options,
        .job = session->spec->name,
        .endpoints = args->endpoints,
        .token = args->token_file != NULL ? session->token : NULL,
        .ca_file = args->tls_ca,
        .cert_file = args->tls_cert,
        .key_file = args->tls_key,
        .learner = args->learner,
        .uid = args->uid,
        .incarnation = args->incarnation,
        .info_size = sizeof *info,
        .role = role,
        .assumed_join_timeout_seconds = session->spec->sync.join_timeout_seconds,
        .trainer = trainer,
        .log = log_line,
        .serve_listen = args->serve_listen,
        .serve_address = args->serve_address,
    };
    int code = diloco_open(&options, &session->diloco, error);
    const struct dl_tensor *tensors = wk_model_tensors(model);
    for (uint32_t i = 0; code == DILOCO_CONTINUE && i < wk_model_tensor_count(model); i++) {
        const struct dl_tensor *tensor = &tensors[i];
        code = diloco_register(session->diloco, tensor->name, wk_model_parameters(model)[i], (int)tensor->rank,
                               tensor->shape, tensor->role == DL_TENSOR_EMBEDDING ? DILOCO_EMBEDDING : DILOCO_WEIGHT,
                               tensor->layer, error);
    }
    char identity[DL_WIRE_DATA_MAX];
    wk_dataset_identity(dataset, session->spec->training.seed, session->spec->training.data.revision, identity,
                        sizeof identity);
    if (code == DILOCO_CONTINUE) {
        code = diloco_describe_data(session->diloco, identity, error);
    }
    if (code == DILOCO_CONTINUE && role == DILOCO_LEARNER) {
        code = diloco_lease_data(session->diloco, session->spec->training.batch_sequences, error);
        code = code == DILOCO_CONTINUE ? pace_data(session, dataset, error) : code;
    }
    if (code == DILOCO_CONTINUE) {
        code = register_state(session->diloco, source, error);
    }
    session->trainer = source;
    if (code == DILOCO_CONTINUE && source != NULL) {
        code = diloco_begin_with(session->diloco, first_weights, session, error);
    }
    if (code == DILOCO_CONTINUE && role == DILOCO_LEARNER) {
        code = diloco_confirm_state(session->diloco, DILOCO_STATE_LOADING, DILOCO_NOTHING, DILOCO_NOTHING, error);
    }
    if (code != DILOCO_CONTINUE) {
        return code;
    }
    if (wk_stop_at_once(true)) {
        error->code = DILOCO_STOPPED;
        snprintf(error->text, sizeof error->text, "asked to leave before it had joined");
        return DILOCO_STOPPED;
    }
    code = diloco_join(session->diloco, info, error);
    wk_stop_at_once(false);
    return code;
}

bool wk_session_is_over(void *context)
{
    struct wk_session *session = context;
    int64_t now_ns = dl_now_ns();
    if (wk_stop_asked()) {
        return true;
    }
    if (now_ns - session->asked_ns < OVER_INTERVAL_NS) {
        return false; /* Small models pass a layer in microseconds. */
    }
    session->asked_ns = now_ns;
    return diloco_is_ending(session->diloco) != 0;
}

void wk_session_close(struct wk_session *session)
{
    diloco_close(session->diloco);
    dl_spec_free(session->spec);
}

uint32_t wk_usable_cores(void)
{
    return DL_MIN(dl_machine_processors(), (uint32_t)WK_MODEL_THREADS_MAX);
}

uint32_t wk_session_threads(const struct wk_session *session)
{
    if (session->args->threads > 0) {
        return session->args->threads;
    }
    uint32_t threads = session->spec->training.threads;
    return threads > 0 ? threads : wk_usable_cores();
}

enum dl_exit wk_exit_of_rc(enum dl_rc rc)
{
    switch (rc) {
    case DL_OK: return DL_EXIT_OK;
    case DL_EINVAL:
    case DL_ENOTFOUND:
    case DL_EEXISTS:
    case DL_EDENIED:
    case DL_EUNSUPPORTED:
    case DL_EPROTO: return DL_EXIT_USAGE;
    case DL_ETIMEOUT: return DL_EXIT_TIMEOUT;
    case DL_AGAIN:
    case DL_ENOMEM:
    case DL_EIO:
    case DL_ENET:
    case DL_ECONFLICT:
    case DL_EGONE:
    case DL_ECORRUPT:
    case DL_EFULL: return DL_EXIT_FAILED;
    }
    return DL_EXIT_FAILED;
}

enum dl_exit wk_exit_of_diloco(int code)
{
    switch ((enum diloco_result)code) {
    case DILOCO_CONTINUE:
    case DILOCO_DONE:
    case DILOCO_STOPPED: return DL_EXIT_OK;
    case DILOCO_MISSED: return DL_EXIT_MISSED;
    case DILOCO_EINVAL: return DL_EXIT_USAGE;
    case DILOCO_EREFUSED: return DL_EXIT_REFUSED;
    case DILOCO_EABSENT:
    case DILOCO_ETIMEOUT: return DL_EXIT_TIMEOUT;
    case DILOCO_ENOMEM:
    case DILOCO_ECOPY:
    case DILOCO_EFAILED: return DL_EXIT_FAILED;
    }
    return DL_EXIT_FAILED;
}
