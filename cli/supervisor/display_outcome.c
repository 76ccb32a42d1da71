/* Shows the changes of the run's outcome: new warnings and trouble become events, and the first syncer gets the record
 * for its dashboard. It also reads the file in which the Python package leaves warnings, one per line, for processes
 * that have no connection to a syncer. */
#include <assert.h>
#include <string.h>
#include <unistd.h>

#include "cli/supervisor/display.h"
#include "cli/supervisor/outcome.h"
#include "cli/supervisor/watch.h"
#include "cli/view/outcome_text.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/outcome_file.h"

#define WARNINGS_FILE "logs/warnings.txt"
#define WRITTEN_FILE "logs/files.txt" /* The files that learners wrote, by which the package warns of shared ones. */
#define SAVES_FILE "logs/saves.txt"   /* The paths to which a learner has saved the result, and others need not. */
#define SYNCERS_FILE "state/shard-0/" DL_OUTCOME_FILE
#define WARNINGS_BYTES_MAX 65536
#define TROUBLE_NS (2 * DL_NS_PER_SECOND) /* Trouble that passes sooner, as in a restart, has events of its own. */

void op_display_reset_warnings(const struct op_supervisor *s)
{
    char path[OP_PATH_MAX];
    op_rundir_path(&s->dir, WARNINGS_FILE, path);
    unlink(path);
    op_rundir_path(&s->dir, WRITTEN_FILE, path);
    unlink(path);
    op_rundir_path(&s->dir, SAVES_FILE, path);
    unlink(path);
    op_display_withdraw_outcome(s);
}

void op_display_withdraw_outcome(const struct op_supervisor *s)
{
    char path[OP_PATH_MAX];
    op_rundir_path(&s->dir, SYNCERS_FILE, path);
    unlink(path);
}

void op_display_read_warnings(struct op_supervisor *s)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err err;
    op_rundir_path(&s->dir, WARNINGS_FILE, path);
    if (dl_file_read(path, WARNINGS_BYTES_MAX, &text, &size, &err) != DL_OK) {
        return; /* Most runs have none. */
    }
    uint64_t time = (uint64_t)(dl_wall_ns() / DL_NS_PER_SECOND);
    for (size_t at = s->display->warnings_shown_bytes; at < size; at++) {
        if (text[at] == '\n') {
            text[at] = 0;
            const struct dl_warning warning = dl_warning_of("", text + s->display->warnings_shown_bytes, time, false);
            op_outcome_add_warning(s->outcome->record, &warning);
            s->display->warnings_shown_bytes = at + 1;
        }
    }
}

static_assert(DL_WARNING_LINE_MAX <= OP_EVENT_TEXT_MAX, "a warning is one event");

/* Findings of the audit that come with the job's end are left to the run's last lines. */
static void show_warnings(struct op_supervisor *s)
{
    const struct op_view *view = s->watch->view;
    for (const struct dl_warning *warning;
         (warning = op_outcome_next_warning(&view->outcome, &s->display->told)) != NULL;) {
        if (warning->is_audit && view->status.phase >= DL_STATUS_FINISHING) {
            continue;
        }
        char line[DL_WARNING_LINE_MAX];
        op_events_add(&s->events, s->now_ns, "warning", "", "%s", dl_warning_line(warning->site, warning->text, line));
        if (s->display->terminal.is_terminal) { /* The live view keeps only the latest events, and cuts them. */
            op_outcome_say_warning(warning, &s->display->terminal);
        }
    }
}

/* Every run begins without enough learners, so that is no trouble before the first step. */
static void show_trouble(struct op_supervisor *s)
{
    const struct op_view *view = s->watch->view;
    const struct op_outcome *outcome = &view->outcome;
    struct op_local_display *display = s->display;
    bool counts = outcome->is_degraded &&
                  (s->watch->first_step_ns != 0 || outcome->error[0] != 0 || s->plan.absence != OP_ABSENCE_NONE);
    if (!counts) {
        display->calm_ns = s->now_ns;
        display->told_trouble[0] = 0;
    }
    if (s->now_ns - display->calm_ns < TROUBLE_NS || strcmp(outcome->reason, display->told_trouble) == 0 ||
        strcmp(outcome->reason, view->phase) == 0) {
        return;
    }
    memcpy(display->told_trouble, outcome->reason, sizeof display->told_trouble);
    bool is_said = outcome->error[0] != 0 || strstr(view->status.warning, outcome->message) != NULL;
    op_events_add(&s->events, s->now_ns, "degraded", "", "Degraded: %s%s%s", outcome->reason, is_said ? "" : ": ",
                  is_said ? "" : outcome->message);
}

static void give_to_syncer(struct op_supervisor *s)
{
    if (s->options->join != NULL || !s->watch->has_heard_all_shards) {
        return;
    }
    struct dl_err ignored; /* The next turn tries again. */
    DL_AUTO_FREE char *text = op_outcome_to_json(&s->watch->view->outcome);
    uint64_t hash = text != NULL ? dl_hash64(text, strlen(text), 0) : s->display->given_outcome;
    if (hash != s->display->given_outcome && op_rundir_write(&s->dir, SYNCERS_FILE, text, 0666, &ignored) == DL_OK) {
        s->display->given_outcome = hash;
    }
}

void op_display_outcome(struct op_supervisor *s)
{
    show_warnings(s);
    show_trouble(s);
    give_to_syncer(s);
}
