/* Connects the audit to learners' connections, the status and the state folder. */
#include "syncer/server/audit.h"

#include <limits.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/merged_share.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "syncer/core/data/coverage.h"
#include "syncer/core/members/admission.h"
#include "syncer/core/report/audit.h"
#include "syncer/core/report/warnings.h"
#include "syncer/server/files.h"

#define FILE_NAME "audit.json"
#define SAVE_NS (10 * DL_NS_PER_SECOND) /* Between two saves, unless there is a new warning. */
#define JUDGE_NS DL_NS_PER_SECOND

struct sy_auditor {
    struct sy_audit audit;
    struct dl_warnings warnings;
    bool is_unsaved;
    bool was_logged[DL_AUDIT_TOPICS];
    int64_t judge_due_ns, save_due_ns;
};

enum dl_rc sy_auditor_open(struct sy_server *server, struct dl_err *err)
{
    if (server->options->shard != 0) {
        return DL_OK;
    }
    server->audit = calloc(1, sizeof *server->audit);
    if (server->audit == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory for the audit");
    }
    if (server->store == NULL) {
        return DL_OK;
    }
    char path[PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    DL_AUTO_JSON cJSON *saved = NULL;
    size_t size = 0;
    struct dl_err why;
    enum dl_rc rc =
        dl_file_read(dl_path_join(server->options->state_dir, FILE_NAME, path), DL_JSON_BYTES_MAX, &text, &size, &why);
    rc = rc == DL_OK ? dl_json_parse(text, size, &saved, &why) : rc;
    if (rc == DL_OK) {
        sy_audit_restore(&server->audit->audit, saved);
    } else if (rc != DL_ENOTFOUND) {
        dl_warn("the audit starts over file=%s error=\"%s\"", path, why.text);
    }
    return DL_OK;
}

void sy_auditor_leave(struct sy_server *server)
{
    struct dl_err err = {.text = "no memory"};
    if (server->audit == NULL || server->store == NULL) {
        return;
    }
    DL_AUTO_FREE char *text = sy_audit_save(&server->audit->audit);
    if (text == NULL || sy_server_write_file(server->options->state_dir, FILE_NAME, text, &err) != DL_OK) {
        dl_warn("the audit is not saved error=\"%s\"", err.text);
    }
}

void sy_auditor_close(struct sy_server *server)
{
    if (server->audit != NULL) {
        free(server->audit->warnings.items);
    }
    free(dl_take(server->audit));
}

static bool is_audited(const struct sy_conn *conn)
{
    return conn->server->audit != NULL && conn->role == DL_ROLE_LEARNER && conn->learner < DL_SPEC_LEARNERS_MAX;
}

void sy_auditor_joined(struct sy_conn *conn)
{
    if (is_audited(conn)) {
        sy_audit_on_join(&conn->server->audit->audit, conn->learner, conn->nonce);
        conn->server->audit->is_unsaved = true;
    }
}

void sy_auditor_confirmed(struct sy_conn *conn, struct dl_handover handover)
{
    if (is_audited(conn) &&
        sy_audit_on_moments(&conn->server->audit->audit, conn->learner, (enum dl_origin)handover.moments)) {
        conn->server->audit->is_unsaved = true;
    }
}

static struct sy_audit_job job_of(const struct sy_server *server, const struct sy_core_view *view)
{
    return (struct sy_audit_job){.tokens = view->tokens,
                                 .token_budget = server->spec->training.token_budget,
                                 .has_succeeded = view->phase == SY_ENDED && view->stop_result == DL_STOP_SUCCEEDED,
                                 .is_stream = sy_coverage_block(sy_core_data_identity(server->core)) > 0,
                                 .is_stage_ambiguous = view->is_stage_ambiguous,
                                 .counted = view->data.counted};
}

void sy_auditor_take(struct sy_conn *conn, const struct dl_tape_entry *entry)
{
    struct sy_server *server = conn->server;
    if (!is_audited(conn) || strncmp(entry->kind, SY_AUDIT_KIND, strlen(SY_AUDIT_KIND)) != 0) {
        return;
    }
    struct sy_core_view view;
    sy_core_view(server->core, server->now_ns, &view);
    struct sy_audit_job job = job_of(server, &view);
    job.has_outdated_data = sy_core_has_outdated_data(server->core, conn->member);
    sy_audit_on_entry(&server->audit->audit, &job, conn->learner, entry);
    server->audit->is_unsaved = true;
}

void sy_auditor_status(const struct sy_server *server, const struct sy_core_view *view, struct dl_audit *out)
{
    if (server->audit == NULL) {
        return;
    }
    const struct sy_audit *audit = &server->audit->audit;
    const struct dl_coverage coverage = sy_core_coverage(server->core, audit->items);
    const struct sy_audit_job job = job_of(server, view);
    sy_audit_judge(audit, &job, &coverage, out);
    bool is_worse = sy_core_is_degraded(view, DL_DEGRADED_WORSE);
    if (is_worse && view->phase == SY_ENDED && view->stop_result != DL_STOP_FAILED) { /* A failure says it itself. */
        snprintf(out->warnings[DL_AUDIT_MODEL], DL_AUDIT_TEXT_MAX, "%s", view->warning);
    }
}

void sy_auditor_tick(struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_auditor *auditor = server->audit;
    if (auditor == NULL || server->now_ns < auditor->judge_due_ns) {
        return;
    }
    auditor->judge_due_ns = server->now_ns + JUDGE_NS;
    struct dl_audit verdict;
    sy_auditor_status(server, view, &verdict);
    for (int topic = 0; topic < DL_AUDIT_TOPICS; topic++) {
        if (verdict.warnings[topic][0] != 0 && !auditor->was_logged[topic]) {
            auditor->was_logged[topic] = true;
            auditor->save_due_ns = 0;
            dl_warn("audit text=\"%s\"", verdict.warnings[topic]);
        }
    }
    if (auditor->is_unsaved && server->store != NULL && server->now_ns >= auditor->save_due_ns) {
        DL_AUTO_FREE char *text = sy_audit_save(&auditor->audit);
        auditor->is_unsaved = !sy_server_submit_file(server, FILE_NAME, text);
        auditor->save_due_ns = server->now_ns + SAVE_NS;
    }
}

double sy_auditor_rate(const struct sy_server *server, const struct sy_core_view *view)
{
    const struct sy_audit_job job = job_of(server, view);
    return server->audit != NULL ? sy_audit_rate(&server->audit->audit, &job) : NAN;
}

void sy_auditor_warned(struct sy_conn *conn, const char *site, const char *text)
{
    if (conn->server->audit == NULL) {
        return;
    }
    const struct dl_warning warning = dl_warning_of(site, text, (uint64_t)(dl_wall_ns() / DL_NS_PER_SECOND), false);
    if (sy_warnings_take(&conn->server->audit->warnings, &warning)) {
        dl_info("a trainer warns learner=%u text=\"%s\"", conn->learner, warning.text);
    }
}

const struct dl_warnings *sy_auditor_warnings(const struct sy_server *server)
{
    static const struct dl_warnings none;
    return server->audit != NULL ? &server->audit->warnings : &none;
}

char *sy_auditor_for_site(const struct sy_server *server, const char *site, char *text)
{
    const char *end =
        text != NULL ? strstr(text, ",\"" DL_WARNINGS_KEY "\":") : NULL; /* Strings escape their quotes. */
    if (end == NULL) {
        return text;
    }
    const struct dl_warnings *all = sy_auditor_warnings(server);
    struct dl_warning items[DL_WARNINGS_MAX];
    struct dl_warnings own = {.items = items};
    for (uint32_t i = 0; i < all->count; i++) {
        if (site[0] != 0 && strcmp(all->items[i].site, site) == 0) {
            items[own.count++] = dl_warning_of("", all->items[i].text, all->items[i].time, false);
        }
    }
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_warnings_put(&own, DL_WARNINGS_KEY, &out);
    dl_json_object_end(&out);
    DL_AUTO_FREE char *rest = dl_json_finish(&out);
    char *joined = NULL;
    bool is_joined = rest != NULL && asprintf(&joined, "%.*s,%s", (int)(end - text), text, rest + 1) >= 0;
    free(text);
    return is_joined ? joined : NULL;
}
