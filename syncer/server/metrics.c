/* The text of /metrics, in Prometheus' format: the status fields that name a metric, and what the status lacks. */
#include "syncer/server/metrics.h"

#include <stdio.h>
#include <string.h>

#include "common/buf.h"
#include "common/mem.h"
#include "common/merged_share.h"
#include "common/text/metrics.h"
#include "syncer/core/report/shortfall.h"
#include "syncer/server/incoming.h"
#include "syncer/server/status.h"
#include "syncer/server/times.h"

#define TEXT_BYTES_MAX (4u * 1024 * 1024)

struct label {
    char text[16];
};

static struct label label_of(uint32_t number)
{
    struct label label;
    snprintf(label.text, sizeof label.text, "%u", number);
    return label;
}

static void plain(struct dl_metrics *m, const char *name, const char *type, const char *help, double value)
{
    dl_metrics_family(m, name, type, help);
    dl_metrics_value(m, value, (char *)NULL);
}

static void counter(struct dl_metrics *m, const char *name, const char *help, uint64_t value)
{
    plain(m, name, "counter", help, (double)value);
}

static void gauge(struct dl_metrics *m, const char *name, const char *help, double value)
{
    plain(m, name, "gauge", help, value);
}

static void write_samples(struct dl_metrics *m, const struct dl_record_field *field, const struct dl_job_status *status)
{
    struct dl_record_field member;
    for (size_t i = 0; dl_record_member(field, i, &member); i++) {
        dl_metrics_value(m, dl_record_number(&member, status), field->label, member.name, (char *)NULL);
    }
    if (field->label == NULL) {
        dl_metrics_value(m, dl_record_number(field, status), (char *)NULL);
    }
}

static void write_learner_samples(struct dl_metrics *m, const struct dl_record_field *field,
                                  const struct dl_job_status *status)
{
    for (uint32_t i = 0; i < status->learner_count; i++) {
        const struct dl_learner_status *learner = &status->learners[i];
        if (learner->link == DL_LINK_CONNECTED) {
            dl_metrics_value(m, dl_record_number(field, learner), "learner", label_of(learner->learner).text, "pool",
                             learner->pool, "site", learner->site, (char *)NULL);
        }
    }
}

static void write_fields(struct dl_metrics *m, const struct dl_record_field *table, const struct dl_job_status *status,
                         void (*write)(struct dl_metrics *, const struct dl_record_field *,
                                       const struct dl_job_status *))
{
    struct dl_record_field field;
    for (size_t i = 0; dl_record_member(table, i, &field); i++) {
        if (field.metric == NULL) {
            write_fields(m, &field, status, write);
        } else {
            bool is_counter = strcmp(strrchr(field.metric, '_'), "_total") == 0;
            dl_metrics_family(m, field.metric, is_counter ? "counter" : "gauge", field.help);
            write(m, &field, status);
        }
    }
}

static void write_progress(struct dl_metrics *m, const struct dl_job_status *status)
{
    gauge(m, "diloco_merging_stopped", "1 while learners train but a fragment is no longer merged.",
          strcmp(status->degraded, DL_DEGRADED_STALLED) == 0 ? 1 : 0);
    gauge(m, "diloco_model_gets_worse", "1 while the loss stays far above its best.",
          strcmp(status->degraded, DL_DEGRADED_WORSE) == 0 ? 1 : 0);
    if (status->validation_last.known) {
        gauge(m, "diloco_validation_loss", "Last validation loss of the global model.", status->validation_last.loss);
    }
    dl_metrics_family(m, "diloco_phase", "gauge", "1 for the phase the shard is in.");
    for (int i = DL_STATUS_WAITING_FOR_LEARNERS; i < DL_STATUS_PHASE_COUNT; i++) {
        dl_metrics_value(m, (int)status->phase == i ? 1 : 0, "phase", dl_status_phase_names[i], (char *)NULL);
    }
    dl_metrics_family(m, "diloco_fragment_version", "gauge", "Newest committed version of a fragment.");
    for (uint32_t i = 0; i < status->fragment_count; i++) {
        const struct dl_fragment_status *fragment = &status->fragments[i];
        dl_metrics_value(m, (double)fragment->version, "fragment", label_of(fragment->fragment).text, (char *)NULL);
    }
    dl_metrics_family(m, "diloco_learner_refused", "gauge",
                      "Its pushes in a row that were refused for what was in them, by the reason of the last.");
    for (uint32_t i = 0; i < status->learner_count; i++) {
        const struct dl_learner_status *learner = &status->learners[i];
        if (learner->link == DL_LINK_CONNECTED && learner->refused > 0) {
            dl_metrics_value(m, learner->refused, "learner", label_of(learner->learner).text, "reason",
                             learner->refused_as, (char *)NULL);
        }
    }
}

static void write_links(const struct sy_server *server, struct dl_metrics *m)
{
    dl_metrics_family(m, "diloco_learner_link_bytes_per_second", "gauge",
                      "Bandwidth of a learner's link by direction; 0 if not measured.");
    for (uint32_t i = 0; i < sy_core_members(server->core); i++) {
        struct sy_member_view view;
        if (sy_core_member(server->core, i, &view) && view.trains) {
            dl_metrics_value(m, view.up_bytes_per_second, "learner", label_of(view.learner).text, "direction", "up",
                             (char *)NULL);
            dl_metrics_value(m, view.down_bytes_per_second, "learner", label_of(view.learner).text, "direction", "down",
                             (char *)NULL);
        }
    }
}

static void write_shortfalls(const struct sy_server *server, struct dl_metrics *m)
{
    dl_metrics_family(m, "diloco_learner_low_merged_ratio", "gauge",
                      "Merged share of each learner that is below 0.8, with the remedy.");
    for (uint32_t i = 0; i < sy_core_members(server->core); i++) {
        const char *remedy = sy_shortfall_remedy(server->core, i);
        struct sy_member_view view;
        if (remedy != NULL && sy_core_member(server->core, i, &view)) {
            dl_metrics_value(m, dl_merged_share((double)view.tokens_merged, (double)view.tokens_lost), "learner",
                             label_of(view.learner).text, "pool", view.pool, "site", view.site, "remedy", remedy,
                             (char *)NULL);
        }
    }
}

static void write_times(const struct sy_server *server, struct dl_metrics *m)
{
    const struct {
        const char *stage;
        const struct dl_histogram *histogram;
    } stages[] = {{"collect", &server->times->seconds.collect},
                  {"merge", &server->times->seconds.merge},
                  {"commit", &server->times->seconds.commit},
                  {"total", &server->times->seconds.total}};
    dl_metrics_family(m, "diloco_round_seconds", "histogram",
                      "A round by stage: pull to close, merge with encoding, end of merge to durable; total is "
                      "pull to broadcast.");
    for (size_t i = 0; i < DL_COUNT_OF(stages); i++) {
        dl_metrics_histogram(m, stages[i].histogram, "stage", stages[i].stage);
    }
    dl_metrics_family(m, "diloco_transfer_seconds", "histogram",
                      "Time of a transfer; for a push from its announcement to its last byte.");
    dl_metrics_histogram(m, &server->times->seconds.push, "direction", "push");
}

static void write_recent(struct dl_metrics *m, const struct dl_job_status *status)
{
    dl_metrics_family(m, "diloco_round_recent_seconds", "gauge",
                      "The last 64 rounds by stage: wait, transfer, merge, commit, held (of it), broadcast.");
    for (int stage = 0; stage < DL_STAGES; stage++) {
        struct dl_spread spread = status->recent[stage];
        const char *name = dl_stage_names[stage];
        if (spread.known) {
            dl_metrics_value(m, spread.min, "stage", name, "of", "min", (char *)NULL);
            dl_metrics_value(m, spread.median, "stage", name, "of", "median", (char *)NULL);
            dl_metrics_value(m, spread.max, "stage", name, "of", "max", (char *)NULL);
        }
    }
}

static void write_server(const struct sy_server *server, struct dl_metrics *m)
{
    const struct sy_counters *c = &server->counters;
    gauge(m, "diloco_merge_agreement_ratio", "Mean cosine between deltas and merged delta, last merge.",
          server->times->agreement);
    gauge(m, "diloco_connections", "WebSocket connections now.", server->conns->count);
    counter(m, "diloco_connections_total", "WebSocket connections accepted.", c->connections);
    counter(m, "diloco_upgrades_denied_total", "Connections and commands denied: token, path, subprotocol, limit.",
            c->upgrades_denied);
    counter(m, "diloco_protocol_errors_total", "Connections closed for breaking the protocol.", c->protocol_errors);
    counter(m, "diloco_idle_connections_closed_total",
            "Connections closed because too many were open that had not shown a token.", c->visitors_closed);
    counter(m, "diloco_slow_connections_closed_total", "Connections closed because they took no data.", c->slow_closed);
    counter(m, "diloco_versions_skipped_total", "Versions that a slow reader never got, because a newer one was there.",
            c->versions_skipped);
    counter(m, "diloco_received_messages_total", "Messages received.", c->messages_in);
    counter(m, "diloco_sent_messages_total", "Messages sent.", c->messages_out);
    gauge(m, "diloco_push_memory_peak_bytes", "Most memory that pushes have used.",
          (double)server->incoming->bytes_peak);
    gauge(m, "diloco_idle_memory_bytes", "Memory that is kept for the next push or version.",
          (double)sy_buffers_idle_bytes(server->buffers));
    gauge(m, "diloco_push_memory_limit_bytes", "Most memory that pushes may use.", (double)server->incoming->bytes_max);
    counter(m, "diloco_push_memory_refused_total", "Pushes refused because of diloco_push_memory_limit_bytes.",
            c->push_memory_refused);
    counter(m, "diloco_commits_total", "Versions committed.", c->commits);
    counter(m, "diloco_commit_failures_total", "Attempts to commit that failed and were made again.",
            c->commit_failures);
}

char *sy_metrics_text(struct sy_server *server)
{
    struct dl_buf buf;
    struct dl_metrics metrics;
    struct dl_job_status status;
    if (!sy_status_gather(server, &status)) {
        return NULL;
    }
    dl_buf_init(&buf, TEXT_BYTES_MAX);
    dl_metrics_begin(&metrics, &buf);
    write_fields(&metrics, &dl_job_record, &status, write_samples);
    write_fields(&metrics, &dl_learner_record, &status, write_learner_samples);
    write_progress(&metrics, &status);
    write_links(server, &metrics);
    write_shortfalls(server, &metrics);
    write_times(server, &metrics);
    write_recent(&metrics, &status);
    write_server(server, &metrics);
    sy_backup_metrics(server->options->backup, &metrics);
    dl_status_release(&status);
    return dl_buf_take(&buf);
}
