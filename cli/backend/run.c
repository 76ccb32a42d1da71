/* A run folder as a target. Its supervisor answers on a socket, its syncers over HTTP, and at rest its files do. */
#include <string.h>

#include "cli/backend/checkpoints.h"
#include "cli/chaos/chaos_report.h"
#include "cli/cluster/logs.h"
#include "cli/run_folder/control.h"
#include "cli/run_folder/exporter.h"
#include "cli/run_folder/resume.h"
#include "cli/run_folder/shards.h"
#include "common/grants_file.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/stop_signals.h"
#include "common/text/quote.h"
#include "common/text/url.h"

#define PATH_BYTES_MAX 768
#define CHAOS_POLL_MS 500

static enum dl_rc count_shards(struct op_target *target, uint32_t *count, struct dl_err *err)
{
    (void)err;
    *count = op_shards_count(&target->dir);
    return DL_OK;
}

static enum dl_rc read_secret(struct op_target *target, char out[DL_SECRET_BYTES_MAX], struct dl_err *err)
{
    return op_rundir_read_token(&target->dir, out, err);
}

/* Up to 0.4.0, only the report said why a run had failed. */
static void read_report(const struct op_rundir *dir, struct op_outcome *outcome)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err ignored;
    op_rundir_path(dir, "report.json", path);
    if (dl_file_read(path, DL_JSON_BYTES_MAX, &text, &size, &ignored) == DL_OK) {
        DL_AUTO_JSON cJSON *report = cJSON_Parse(text);
        op_outcome_set_error(outcome, dl_json_text(report, "failure", ""), "");
    }
}

/* Reads the view from the run itself, or from what it left behind. A run that was killed in its work does not do now
 * what it wrote last. */
static enum dl_rc read_view(struct op_target *target, struct op_view *view, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    enum dl_rc asked = op_control_ask(&target->dir, "status", &text, err);
    if (asked == DL_OK && text[0] == '{') {
        return op_view_from_json(view, text, strlen(text), err);
    }
    char path[OP_PATH_MAX];
    size_t size = 0;
    free(dl_take(text));
    bool is_gone = asked == DL_ENOTFOUND && !op_rundir_is_locked(&target->dir); /* It is silent while it exports. */
    op_rundir_path(&target->dir, "status.json", path);
    enum dl_rc rc = dl_file_read(path, DL_JSON_BYTES_MAX, &text, &size, err);
    if (rc == DL_ENOTFOUND) {
        return dl_err_set(err, rc, "%s holds no run (status.json is not there): name a run folder", target->dir.path);
    }
    rc = rc == DL_OK ? op_view_from_json(view, text, size, err) : rc;
    if (rc == DL_OK && is_gone && !view->is_over) {
        op_view_interrupt(view);
    } else if (rc == DL_OK && view->outcome.has_failed && view->outcome.reason[0] == 0) {
        read_report(&target->dir, &view->outcome);
    }
    return rc;
}

static enum dl_rc read_outcome(struct op_target *target, struct op_outcome *outcome, struct dl_err *err)
{
    struct op_view *view = NULL;
    enum dl_rc rc = op_view_new(&view, err);
    rc = rc == DL_OK ? read_view(target, view, err) : rc;
    if (rc == DL_OK) {
        op_outcome_release(outcome);
        *outcome = view->outcome;
        view->outcome = (struct op_outcome){0};
    }
    op_view_free(view);
    return rc;
}

static enum dl_rc ask(struct op_target *target, uint32_t shard, const char *page, bool waits, char **text,
                      struct dl_err *err)
{
    (void)waits; /* A run's syncers are up within a moment. */
    char path[PATH_BYTES_MAX];
    snprintf(path, sizeof path, "/%s", page);
    return op_shard_ask(&target->dir, shard, false, path, text, err);
}

static enum dl_rc command(struct op_target *target, uint32_t shard, const char *verb, const char *id, const char *name,
                          char **response, struct dl_err *err)
{
    struct dl_buf path;
    dl_buf_init(&path, PATH_BYTES_MAX);
    dl_buf_printf(&path, "/%s?id=%s&name=", verb, id);
    dl_url_encode(&path, name);
    enum dl_rc rc = path.failed ? dl_err_set(err, DL_EINVAL, "--name '%.40s...' is too long", name)
                                : op_shard_ask(&target->dir, shard, true, path.data, response, err);
    dl_buf_release(&path);
    return rc;
}

/* The syncer has written it last when the run ended, or before it was killed. Older runs have only their tape. */
static enum dl_rc stored_history(struct op_target *target, char **text, struct dl_err *err)
{
    const struct op_rundir *dir = &target->dir;
    char path[OP_PATH_MAX];
    size_t size = 0;
    op_rundir_path(dir, "state/shard-0/" OP_HISTORY_FILE, path);
    enum dl_rc rc = dl_file_read(path, DL_JSON_BYTES_MAX, text, &size, err);
    if (rc == DL_ENOTFOUND) {
        op_rundir_path(dir, OP_HISTORY_FILE, path);
        rc = dl_file_read(path, DL_JSON_BYTES_MAX, text, &size, err);
    }
    if (rc == DL_ENOTFOUND && !op_control_is_running(dir)) {
        rc = target->history == NULL ? op_rundir_rebuild_history(dir, &target->history, err) : DL_OK;
        *text = target->history != NULL ? strdup(target->history) : NULL;
        rc = rc == DL_OK && *text == NULL ? dl_err_set(err, DL_ENOMEM, "no memory for the history") : rc;
    }
    return rc == DL_ENOTFOUND ? dl_err_set(err, rc, "%s has no history yet: the run has only begun", dir->path) : rc;
}

static enum dl_rc public_url(struct op_target *target, const char *given, char out[DL_INVITATION_URL_MAX],
                             struct dl_err *err)
{
    char address[OP_GATEWAY_ADDRESS_MAX], host[HOST_NAME_MAX + 1] = "", url[sizeof host + sizeof address];
    if (!op_shards_gateway(&target->dir, address)) {
        return dl_err_set(err, DL_EINVAL,
                          "the run does not listen for remote learners: stop it, then run "
                          "`diloco run --resume %s --listen '*:7443'`",
                          DL_SHELL_WORD(target->dir.path));
    }
    const char *port = strrchr(address, ':');
    if (port != NULL && strspn(address, "*0.:[]") > (size_t)(port - address)) { /* All interfaces. */
        (void)gethostname(host, sizeof host - 1);
    }
    snprintf(url, sizeof url, "%s%s", host, host[0] != 0 ? port : address);
    return dl_invitation_url(given != NULL ? given : url, out, err);
}

static enum dl_rc ban(struct op_target *target, bool is_evaluator, uint32_t id, struct dl_err *err)
{
    char path[64];
    enum dl_rc rc = DL_OK;
    snprintf(path, sizeof path, "/ban?%s=%u", is_evaluator ? "evaluator" : "learner", id);
    for (uint32_t i = 0; rc == DL_OK && i < op_shards_count(&target->dir); i++) {
        DL_AUTO_FREE char *answer = NULL;
        rc = op_shard_ask(&target->dir, i, true, path, &answer, err);
    }
    return rc;
}

/* The record from the run itself, or the one that it has left. */
static enum dl_rc read_record(const struct op_rundir *dir, cJSON **out, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    char path[OP_PATH_MAX];
    size_t size = 0;
    if (op_control_ask(dir, "chaos", &text, err) == DL_OK) {
        return dl_json_parse(text, strlen(text), out, err);
    }
    op_rundir_path(dir, OP_CHAOS_FILE, path);
    enum dl_rc rc = dl_file_read(path, DL_JSON_BYTES_MAX, &text, &size, err);
    return rc == DL_OK ? dl_json_parse(text, size, out, err) : rc;
}

static void show_new(const cJSON *record, int *shown)
{
    const cJSON *list = cJSON_GetObjectItemCaseSensitive(record, "disturbances");
    for (; *shown < cJSON_GetArraySize(list); (*shown)++) {
        const cJSON *one = cJSON_GetArrayItem(list, *shown);
        double lasts = dl_json_double(one, "lastsSeconds", 0);
        printf("%6.1f s  %-12s %s", dl_json_double(one, "seconds", 0), dl_json_text(one, "kind", ""),
               dl_json_text(one, "who", ""));
        if (lasts > 0) {
            printf(", for %.1f s", lasts);
        }
        printf("\n");
    }
    fflush(stdout);
}

static enum dl_rc disturb(struct op_target *target, const char *plan, int signals, cJSON **record, struct dl_err *err)
{
    char line[OP_CHAOS_TEXT_MAX + 8];
    DL_AUTO_FREE char *answer = NULL;
    snprintf(line, sizeof line, "chaos %s", plan);
    enum dl_rc rc = op_control_tell(&target->dir, line, &answer, err);
    for (int shown = 0; rc == DL_OK && !dl_json_bool(*record, "over", *record != NULL);) {
        if (dl_stop_signal_take(signals, CHAOS_POLL_MS)) { /* A run that is gone disturbs nobody. */
            free(dl_take(answer));
            (void)!op_control_tell(&target->dir, "chaos end", &answer, err);
        }
        cJSON_Delete(dl_take(*record));
        rc = read_record(&target->dir, record, err);
        show_new(*record, &shown);
    }
    return rc;
}

static enum dl_rc tell(struct op_target *target, const char *name, const char *line, struct dl_err *err)
{
    DL_AUTO_FREE char *answer = NULL;
    enum dl_rc rc = op_control_tell(&target->dir, line, &answer, err);
    if (rc == DL_OK) {
        printf("diloco %s: %s", name, answer);
    }
    return rc;
}

static enum dl_rc stop(struct op_target *target, struct dl_err *err)
{
    return tell(target, "stop", "stop", err);
}

static enum dl_rc scale(struct op_target *target, const char *learner, const char *count, struct dl_err *err)
{
    char line[128];
    snprintf(line, sizeof line, learner != NULL ? "nproc %.32s %.32s" : "scale %.32s%.64s",
             learner != NULL ? learner : "", count);
    return tell(target, "scale", line, err);
}

static enum dl_rc print_logs(struct op_target *target, const struct op_logs_query *query, struct dl_err *err)
{
    return op_logs_of_folder(target->dir.path, query, err);
}

static enum dl_rc print_checkpoints(struct op_target *target, int *code, struct dl_err *err)
{
    *code = op_export_run(&target->dir, (const char *const[]){"--list", NULL}, err);
    return *code >= 0 ? DL_OK : err->rc;
}

/* While the run goes on, "now" is a cut of its own; at rest, whatever is there is one. */
static enum dl_rc export_weights(struct op_target *target, struct op_download_options options, int *code,
                                 struct dl_err *err)
{
    char id[OP_CHECKPOINT_ID_BYTES] = "";
    struct dl_err own;
    if (options.checkpoint == NULL && op_export_is_rolling_back(&target->dir)) {
        return dl_err_set(err, DL_EINVAL,
                          "a rollback of %s is unfinished, so its weights are from two moments: repeat the rollback, "
                          "or name a --checkpoint",
                          target->dir.path);
    }
    op_export_set_finished(op_resume_is_complete(&target->dir));
    bool is_own = options.checkpoint == NULL && op_target_make_checkpoint(target, "", id, &own) == DL_OK;
    const char *checkpoint = is_own ? id : options.checkpoint;
    const char *const words[] = {"--out", options.folder, checkpoint != NULL ? "--checkpoint" : NULL, checkpoint, NULL};
    *code = op_export_run(&target->dir, words, err);
    if (is_own && op_target_drop_checkpoint(target, id, &own) != DL_OK) {
        fprintf(stderr, "diloco export: checkpoint %s stays: %s\n", id, own.text);
    }
    return *code >= 0 ? DL_OK : err->rc;
}

static enum dl_rc edit_checkpoints_at_rest(struct op_target *target, const char *name, const char *removed, int *code,
                                           struct dl_err *err)
{
    DL_AUTO_FD int lock = -1;
    enum dl_rc rc = op_shards_count(&target->dir) > 0 ? op_rundir_lock(&target->dir, &lock, err) : DL_EEXISTS;
    if (rc != DL_OK) {
        return rc == DL_EEXISTS ? DL_AGAIN : rc;
    }
    if (op_export_is_rolling_back(&target->dir)) {
        return dl_err_set(err, DL_EINVAL, "a rollback of %s is unfinished: complete it first", target->dir.path);
    }
    const char *const words[] = {removed != NULL ? "--remove" : "--name", removed != NULL ? removed : name, NULL};
    *code = op_export_run(&target->dir, words, err);
    return *code >= 0 ? DL_OK : err->rc;
}

/* The run's lock keeps `diloco run --resume` out meanwhile. */
static enum dl_rc revoke_at_rest(struct op_target *target, const char *name, struct dl_err *err)
{
    DL_AUTO_FD int lock = -1;
    enum dl_rc rc = op_rundir_lock(&target->dir, &lock, err);
    if (rc != DL_OK) {
        return rc == DL_EEXISTS ? DL_AGAIN : rc;
    }
    for (uint32_t shard = 0; rc == DL_OK && shard < DL_SPEC_SHARDS_MAX; shard++) {
        char folder[32], path[OP_PATH_MAX];
        snprintf(folder, sizeof folder, "state/shard-%u", shard);
        op_rundir_path(&target->dir, folder, path);
        rc = dl_grants_revoke_stored(path, name, shard == 0 ? stdout : NULL, err);
        rc = rc == DL_ENOTFOUND && shard > 0 ? DL_OK : rc;
    }
    return rc;
}

const struct op_target_ops op_target_run = {
    .is_local = true,
    .shards = count_shards,
    .secret = read_secret,
    .view = read_view,
    .outcome = read_outcome,
    .ask = ask,
    .command = command,
    .stored_history = stored_history,
    .public_url = public_url,
    .ban = ban,
    .disturb = disturb,
    .stop = stop,
    .scale = scale,
    .print_logs = print_logs,
    .print_checkpoints = print_checkpoints,
    .export_weights = export_weights,
    .edit_checkpoints_at_rest = edit_checkpoints_at_rest,
    .revoke_at_rest = revoke_at_rest,
};
