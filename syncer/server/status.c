/* Gathers the status of this shard, for people, the operator and the other shards. */
#include "syncer/server/status.h"

#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/data_identity.h"
#include "common/mem.h"
#include "common/merged_share.h"
#include "common/os/file.h"
#include "common/spec/table.h"
#include "common/text/utf8.h"
#include "common/version.h"
#include "common/zones.h"
#include "syncer/server/access.h"
#include "syncer/server/admission.h"
#include "syncer/server/artifacts.h"
#include "syncer/server/audit.h"
#include "syncer/server/checkpoint.h"
#include "syncer/server/files.h"
#include "syncer/server/final_upload.h"
#include "syncer/server/fragments.h"
#include "syncer/server/http_state.h"
#include "syncer/server/incoming.h"
#include "syncer/server/replicate.h"
#include "syncer/server/sites.h"
#include "syncer/server/takeover.h"
#include "syncer/server/times.h"

#define REFUSAL_SHOWN_NS (60 * DL_NS_PER_SECOND)

#define SET_TEXT(array, text) snprintf(array, sizeof(array), "%s", text)

_Static_assert((int)SY_STAGE_COUNT == DL_STAGES, "the status names every stage");

static uint64_t resident_bytes(void)
{
    char text[128], *resident = text;
    (void)strtoull(dl_file_peek(AT_FDCWD, "/proc/self/statm", text, sizeof text), &resident, 10);
    return strtoull(resident, NULL, 10) * (uint64_t)sysconf(_SC_PAGESIZE);
}

static const char *codec_name(enum dl_codec codec)
{
    return dl_spec_enum_name("sync.compression", (int)codec);
}

static struct dl_validation validation_of(const struct dl_wire_evaluation *from)
{
    struct dl_validation validation = {.known = true, .loss = from->loss, .tokens = from->tokens, .round = from->round};
    snprintf(validation.parameter_hash, sizeof validation.parameter_hash, "%016" PRIx64, from->parameter_hash);
    return validation;
}

/* The share of this shard's fragments that has been sent to a joining learner. */
static double download_share(const struct sy_server *server, const struct sy_conn *conn)
{
    uint64_t total = 0;
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        total += server->fragments->held[i].frames != NULL ? server->fragments->held[i].frames->bytes : 0;
    }
    return total > 0 ? fmin(1, (double)conn->bytes_out / (double)total) : 0;
}

static void add_learner(const struct sy_server *server, uint32_t member, const struct sy_member_view *view,
                        struct dl_job_status *status)
{
    const struct sy_conn *conn = server->conns->by_member[member];
    bool is_only_stored = view->handover.holding == DL_HOLDING_LACKS &&
                          (status->keeping.phase == DL_KEEPING_STORING || status->keeping.phase == DL_KEEPING_STORED);
    struct dl_learner_status *learner = &status->learners[status->learner_count++];
    *learner = (struct dl_learner_status){
        .learner = view->learner,
        .admission = view->admission,
        .link = view->connected                                               ? DL_LINK_CONNECTED
                : sy_access_is_banned(server, DL_ROLE_LEARNER, view->learner) ? DL_LINK_BANNED
                : server->conns->left_by_goodbye[member]                      ? DL_LINK_LEFT
                                                                              : DL_LINK_LOST,
        .step = view->step,
        .tokens = view->tokens,
        .tokens_per_second = view->tokens_per_second,
        .step_seconds = view->step_seconds,
        .loss = (double)view->loss,
        .behind = view->versions_behind,
        .heard_seconds_ago = (double)(server->now_ns - view->heard_ns) / 1e9,
        .waited_seconds = (double)view->waited_ns / 1e9,
        .pushes_merged = view->pushes_merged,
        .pushes_refused = view->refused_total,
        .refused = view->refused,
        .agreement = view->agreement,
        .serves = view->serves,
        .tokens_merged = (double)view->tokens_merged,
        .tokens_lost = (double)view->tokens_lost,
        .weight_share = view->weight_share,
        .network = {.up_bytes_per_second = view->up_bytes_per_second,
                    .down_bytes_per_second = view->down_bytes_per_second,
                    .needed_bytes_per_second = view->needed_bytes_per_second,
                    .rtt_seconds = view->rtt_seconds,
                    .interval = view->interval},
        .is_remote = dl_grants_of_learner(sy_sites_grants(server), view->learner) != NULL,
        .is_standby = conn != NULL && view->trains && sy_replicate_is_standby(conn),
        .download = !view->trains && conn != NULL ? download_share(server, conn) : 1,
        .state_from = (uint32_t)(view->recovered_from + 1),
        .moments = (enum dl_origin)view->handover.moments,
        .essential = (enum dl_origin)view->handover.essential,
        .lacks_state = view->connected && (view->lacks_state || is_only_stored),
        .is_main = server->options->shard == 0 && sy_core_main(server->core, member) == DL_MAIN_YES,
        .is_paused = view->is_paused,
        .is_loss_infinite = view->is_loss_infinite,
    };
    SET_TEXT(learner->uid, view->uid);
    SET_TEXT(learner->pool, view->pool);
    SET_TEXT(learner->site, view->site);
    SET_TEXT(learner->refused_as, view->refused > 0 ? dl_verdict_name((enum dl_verdict)view->refused_as) : "");
    SET_TEXT(learner->network.codec, codec_name(view->codec));
    SET_TEXT(learner->network.down_codec, codec_name(view->down_codec));
}

static void add_members(const struct sy_server *server, struct dl_job_status *status)
{
    for (uint32_t i = 0; i < sy_core_members(server->core); i++) {
        struct sy_member_view view;
        if (!sy_core_member(server->core, i, &view)) {
            continue;
        }
        if (view.role == DL_ROLE_LEARNER) {
            add_learner(server, i, &view, status);
        } else {
            status->evaluators += view.connected ? 1 : 0;
        }
    }
}

static void add_fragments(const struct sy_server *server, struct dl_job_status *status)
{
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        struct sy_fragment_view view;
        if (sy_core_fragment(server->core, server->fragments->held[i].fragment, &view)) {
            struct dl_fragment_status *fragment = &status->fragments[status->fragment_count++];
            *fragment = (struct dl_fragment_status){.fragment = server->fragments->held[i].fragment,
                                                    .version = view.version,
                                                    .round = view.round,
                                                    .open = view.round_open,
                                                    .have = view.have,
                                                    .need = view.need,
                                                    .asked = view.asked};
            memcpy(fragment->seconds, server->fragments->held[i].stage_seconds, sizeof fragment->seconds);
        }
    }
}

static struct dl_job_status numbers_of(const struct sy_server *server, const struct sy_core_view *view)
{
    const struct sy_round_times *times = &view->times;
    return (struct dl_job_status){
        .shard = server->options->shard,
        .shards = server->spec->syncer.shards,
        .epoch = server->epoch,
        .phase = (enum dl_status_phase)dl_name_index(dl_status_phase_names, sy_phase_name(view->phase), 0),
        .round = view->rounds_merged,
        .step = view->step,
        .tokens = view->tokens,
        .tokens_trained = view->tokens_trained,
        .job_steps = view->job_steps,
        .token_budget = server->spec->training.token_budget,
        .unit = server->spec->training.unit,
        .tokens_merged = (double)view->tokens_merged,
        .tokens_lost = (double)view->tokens_lost,
        .tuning = {.interval = view->tuning.interval, .overlap = view->tuning.overlap},
        .loss = (double)view->loss,
        .goodput = view->goodput,
        .computed_seconds = view->computed_seconds,
        .possible_seconds = view->possible_seconds,
        .waiting_others = view->waiting_others,
        .waiting_merges = view->waiting_merges,
        .quorum_have = view->quorum_have,
        .quorum_need = view->quorum_need,
        .learners_wanted = view->wanted,
        .connected = view->connected,
        .remote = sy_sites_connected(server),
        .validation_first.loss = NAN,
        .validation_last.loss = NAN,
        .audit.final_rate = NAN,
        .joins = view->joins,
        .recoveries = view->recoveries,
        .refusals = view->refusals + server->counters.refusals,
        .times = {times->wait, times->transfer, times->grace, times->merge, times->commit, times->total},
        .grace_seconds = view->grace_seconds,
        .bytes_in = server->counters.bytes_in,
        .bytes_out = server->counters.bytes_out,
        .push_bytes = server->incoming->bytes,
        .store_bytes = server->store == NULL ? 0 : sy_store_bytes(server->store),
        .bucket_bytes_per_week = sy_backup_bytes_per_week(server->options->backup),
        .resident_bytes = resident_bytes(),
        .parameters = DL_MAX(server->fragments->layout != NULL ? server->fragments->layout->elements : 0,
                             server->admission->parameters_waiting),
        .uptime_seconds = (double)(server->now_ns - server->started_ns) / 1e9,
        .zones_digest = DL_MAX(server->http->zones_digest, (uint32_t)DL_ZONES_UNTOLD),
        .final_upload = sy_final_upload_state(server),
        .keeping = sy_artifacts_keeping(server),
        .result = view->phase == SY_ENDED ? (int)view->stop_result : DL_STATUS_RESULT_NONE,
    };
}

static bool is_stalled(const struct sy_core_view *view)
{
    return sy_core_is_degraded(view, DL_DEGRADED_STALLED);
}

enum dl_warning_code sy_status_warning(const struct sy_core_view *view, const char *other,
                                       enum dl_warning_code other_code, const char *failover,
                                       char out[DL_STATUS_WARNING_MAX])
{
    const char *trouble = view->warning[0] != 0 ? view->warning : other;
    const char *first = is_stalled(view) ? trouble : failover, *second = is_stalled(view) ? failover : trouble;
    snprintf(out, DL_STATUS_WARNING_MAX, "%s%s%s", first, first[0] != 0 && second[0] != 0 ? "; " : "", second);
    if (failover[0] != 0 && !is_stalled(view)) {
        return DL_CODE_FAILOVER;
    }
    return view->has_stopped ? DL_CODE_STOPPED : view->warning[0] != 0 ? DL_CODE_OTHER : other_code;
}

static const char *artifacts_warning(const struct sy_server *server, enum dl_warning_code *code)
{
    const char *warning = sy_artifacts_warning(server);
    *code = warning[0] != 0 ? DL_CODE_STORAGE : DL_CODE_NONE;
    return warning;
}

static const char *other_warning(const struct sy_server *server, enum dl_warning_code *code)
{
    if (server->conns->refusal[0] != 0 && server->now_ns - server->conns->refusal_ns < REFUSAL_SHOWN_NS) {
        *code = DL_CODE_OTHER;
        return server->conns->refusal;
    }
    const char *warning = sy_backup_warning(server->options->backup, code);
    return *code != DL_CODE_NONE ? warning : artifacts_warning(server, code);
}

static const char *storage_warning(const struct sy_server *server, enum dl_warning_code *code)
{
    const char *warning = sy_backup_warning(server->options->backup, code);
    return *code != DL_CODE_NONE && *code != DL_CODE_RESTORED ? warning : artifacts_warning(server, code);
}

static void write_dissent(const struct sy_server *server, char out[DL_STATUS_WARNING_MAX])
{
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (conn->state == SY_CONN_JOINED && sy_core_dissent(server->core, conn->member) == SY_DISSENT_MERGED) {
            snprintf(out, DL_STATUS_WARNING_MAX,
                     DL_WARNING_DISSENT ", from learner %u: that is normal if its data differs; otherwise check its "
                                        "loss and code, or remove it with `diloco ban`",
                     conn->learner);
            return;
        }
    }
}

/* No lasting warning may hide the one about a site, which may also explain it. A failover or a stall is more urgent. */
static enum dl_warning_code write_warning(const struct sy_server *server, const struct sy_core_view *view,
                                          char out[DL_STATUS_WARNING_MAX])
{
    char text[DL_WIRE_TEXT_MAX], rest[DL_STATUS_WARNING_MAX];
    const char *failover = sy_takeover_warning(server);
    const char *site = failover[0] == 0 && !is_stalled(view) ? sy_sites_warning(server, text) : "";
    enum dl_warning_code code;
    const char *other = other_warning(server, &code);
    code = sy_status_warning(view, other, code, failover, rest);
    const char *separator = site[0] != 0 && rest[0] != 0 ? "; " : "";
    int room = DL_STATUS_WARNING_MAX - 1 - (int)(strlen(site) + strlen(separator));
    (void)!snprintf(out, DL_STATUS_WARNING_MAX, "%s%s%.*s", site, separator, room, rest);
    if (out[0] != 0) {
        return site[0] != 0 ? DL_CODE_OTHER : code;
    }
    sy_server_data_warning(server, out, DL_STATUS_WARNING_MAX);
    code = DL_CODE_OTHER;
    if (out[0] == 0) {
        write_dissent(server, out);
        code = DL_CODE_DISSENT;
    }
    if (out[0] == 0) {
        snprintf(out, DL_STATUS_WARNING_MAX, "%s", sy_sites_traffic_warning(server, text));
        code = DL_CODE_OTHER;
    }
    if (out[0] == 0) {
        sy_core_limit_warning(server->core, out, DL_STATUS_WARNING_MAX);
        code = DL_CODE_HELD_BACK;
    }
    return out[0] != 0 ? code : DL_CODE_NONE;
}

bool sy_status_gather(const struct sy_server *server, struct dl_job_status *status)
{
    struct sy_core_view view;
    sy_core_view(server->core, server->now_ns, &view);
    *status = numbers_of(server, &view);
    SET_TEXT(status->job, server->spec->name);
    SET_TEXT(status->version, DL_VERSION);
    sy_artifacts_list_installing(server, status->installing, sizeof status->installing);
    SET_TEXT(status->message, view.message);
    status->warning_code = write_warning(server, &view, status->warning);
    SET_TEXT(status->model_warning, view.model_warning);
    SET_TEXT(status->storage_warning, storage_warning(server, &status->storage_warning_code));
    sy_checkpoints_status(server, status);
    SET_TEXT(status->degraded, view.degraded != NULL ? view.degraded : "");
    snprintf(status->roll_back_to, sizeof status->roll_back_to, "%.*s", DL_STATUS_WORD_MAX - 1, view.roll_back_to);
    if (view.has_stage) {
        SET_TEXT(status->stage,
                 view.stage == DL_STAGE_AUTO ? "undecided" : dl_spec_enum_name("training.stage", (int)view.stage));
    }
    static const char *const limits[] = {"", "budget", "link", "disk", "cpu"};
    SET_TEXT(status->tuning.limit, limits[view.tuning.limit]);
    SET_TEXT(status->tuning.compression, codec_name(view.tuning.compression));
    SET_TEXT(status->tuning.broadcast_compression, codec_name(view.tuning.broadcast_compression));
    memcpy(status->verdicts, view.verdicts, sizeof status->verdicts);
    memcpy(status->leaves, view.leaves, sizeof status->leaves);
    if (view.evaluated) {
        status->validation_first = validation_of(&view.first_evaluation);
        status->validation_last = validation_of(&view.last_evaluation);
    }
    if (server->replication != NULL) {
        uint64_t uploaded = 0;
        (void)sy_backup_progress(server->options->backup, &uploaded);
        status->failover =
            (struct dl_failover_status){.known = true, .term = server->options->term, .has_checkpoint = uploaded != 0};
        status->failover.is_from_learners = sy_replicate_is_from_learners(server);
    }
    if (server->options->shard == 0) { /* It keeps the ledger for all shards. */
        status->data =
            (struct dl_data_status){.known = true,
                                    .positions = view.data.positions,
                                    .counted = view.data.counted,
                                    .leased = view.data.leased,
                                    .queued = view.data.queued,
                                    .span = dl_data_identity_number(server->admission->data.identity, "span", 10)};
    }
    sy_auditor_status(server, &view, &status->audit);
    for (int stage = 0; stage < SY_STAGE_COUNT; stage++) {
        status->recent[stage].known = sy_times_recent(server, (enum sy_stage)stage, &status->recent[stage]);
    }
    status->learners = calloc(sy_core_members(server->core) + 1, sizeof *status->learners);
    status->fragments = calloc(server->fragments->count + 1, sizeof *status->fragments);
    bool has_memory = status->learners != NULL && status->fragments != NULL;
    const struct dl_warnings *warnings = sy_auditor_warnings(server);
    for (uint32_t i = 0; has_memory && i < warnings->count; i++) {
        has_memory = dl_warnings_append(&status->learner_warnings, &warnings->items[i]);
    }
    if (!has_memory) {
        dl_status_release(status);
        return false;
    }
    add_members(server, status);
    add_fragments(server, status);
    status->sites = sy_sites_rows(server);
    status->billed_bytes_per_hour = dl_sites_billed(&status->sites, true);
    return true;
}

char *sy_status_json(struct sy_server *server)
{
    struct dl_job_status status;
    if (!sy_status_gather(server, &status)) {
        return NULL;
    }
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_status_put_as(&status, DL_FORM_SHARD, &out);
    dl_json_object_end(&out);
    dl_status_release(&status);
    char *text = dl_json_finish(&out);
    if (text != NULL) {
        dl_utf8_mend(text, strlen(text)); /* What learners say may have been cut in the middle of a character. */
    }
    return text;
}

void sy_server_leave_status(struct sy_server *server)
{
    if (server->store == NULL) { /* Without a store there is no folder. */
        return;
    }
    struct dl_err err = {.text = "no memory"};
    DL_AUTO_FREE char *text = sy_status_json(server);
    if (text == NULL || sy_server_write_file(server->options->state_dir, "status.json", text, &err) != DL_OK) {
        dl_warn("the last status could not be written error=\"%s\"", err.text);
    }
}
