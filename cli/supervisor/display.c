/* Prints events and progress, and keeps status.json current. */
#include "cli/supervisor/display.h"

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "cli/supervisor/children.h"
#include "cli/supervisor/endpoints.h"
#include "cli/supervisor/signals.h"
#include "cli/supervisor/watch.h"
#include "common/mem.h"
#include "common/text/quote.h"

#define LINE_INTERVAL_NS (5 * DL_NS_PER_SECOND)
#define LINE_INTERVAL_NS_MAX (60 * DL_NS_PER_SECOND) /* Also as long as nobody trains: events tell the rest. */
#define LINES_OF_A_RUN 200 /* A longer run has its lines further apart, up to that: a log of weeks stays readable. */
#define SAVE_INTERVAL_NS DL_NS_PER_SECOND
#define BOUND_INTERVAL_NS (5 * DL_NS_PER_SECOND)

enum dl_rc op_display_init(struct op_supervisor *s, struct dl_err *err)
{
    s->display->line_ns = s->display->bounded_ns = s->display->calm_ns = s->start_ns;
    s->display->saved_ns =
        s->start_ns - SAVE_INTERVAL_NS; /* The first turn's: whoever looks into the folder finds a run. */
    return op_terminal_init(&s->display->terminal, STDOUT_FILENO, !s->options->plain, err);
}

void op_display_on_resize(struct op_supervisor *s)
{
    op_terminal_on_resize(&s->display->terminal);
    s->display->drawn_ns = 0;
}

/* A reader who has gone is like a terminal that has gone: nobody sees any more what this does. */
static void flush_output(struct op_supervisor *s)
{
    if (fflush(stdout) != 0 && errno == EPIPE && s->signals->interrupts == 0) {
        op_signals_interrupt(s, SIGPIPE);
    }
}

static void print_new_events(struct op_supervisor *s)
{
    s->display->events_shown = DL_MAX(s->display->events_shown, op_events_first(&s->events));
    for (; s->display->events_shown < s->events.count; s->display->events_shown++) {
        const struct op_event *event = op_events_get(&s->events, s->display->events_shown);
        if (s->display->terminal.is_terminal || strcmp(event->kind, "validation") == 0) {
            continue;
        }
        char at[32];
        op_format_seconds(event->seconds, at, sizeof at);
        printf("%7s  %s%s%s%s\n", at, strcmp(event->kind, "warning") == 0 ? "warning: " : "", event->who,
               event->who[0] != 0 ? " " : "", event->text);
        flush_output(s);
    }
}

static void save(struct op_supervisor *s)
{
    DL_AUTO_FREE char *json = op_view_to_json(s->watch->view);
    struct dl_err err;
    if (json != NULL && op_rundir_write(&s->dir, "status.json", json, 0666, &err) != DL_OK) {
        return; /* A full disk: the next time may do. */
    }
    s->display->saved_ns = s->now_ns;
}

static int64_t line_interval_ns(const struct op_supervisor *s)
{
    int64_t share_ns = (s->now_ns - s->start_ns) / LINES_OF_A_RUN;
    bool is_idle = s->watch->view->status.tokens == s->display->line_tokens;
    return is_idle ? LINE_INTERVAL_NS_MAX : DL_MIN(DL_MAX(share_ns, LINE_INTERVAL_NS), LINE_INTERVAL_NS_MAX);
}

void op_display_turn(struct op_supervisor *s)
{
    op_watch_view(s);
    op_display_outcome(s);
    print_new_events(s);
    if (s->display->terminal.is_terminal && s->now_ns - s->display->drawn_ns >= OP_DRAW_INTERVAL_NS) {
        op_terminal_draw(&s->display->terminal, s->watch->view);
        s->display->drawn_ns = s->now_ns;
    } else if (!s->display->terminal.is_terminal && s->now_ns - s->display->line_ns >= line_interval_ns(s)) {
        char line[512];
        op_render_line(s->watch->view, line, sizeof line);
        puts(line);
        flush_output(s);
        s->display->line_ns = s->now_ns;
        s->display->line_tokens = s->watch->view->status.tokens;
    }
    if (s->now_ns - s->display->saved_ns >= SAVE_INTERVAL_NS) {
        save(s);
    }
    if (s->now_ns - s->display->bounded_ns >= BOUND_INTERVAL_NS) {
        op_children_bound_logs(s);
        s->display->bounded_ns = s->now_ns;
    }
}

void op_display_now(struct op_supervisor *s)
{
    op_watch_view(s);
    print_new_events(s);
    save(s);
}

void op_display_final(struct op_supervisor *s)
{
    s->display->drawn_ns = s->display->line_ns = 0;
    op_display_turn(s);
    op_display_withdraw_outcome(s);
    save(s);
}

/* The first syncer serves the dashboard, and keeps its address for as long as the run lasts. Browsers do not take the
 * certificates of a run with TLS, so `diloco dashboard` stands between. */
void op_display_tell_page(struct op_supervisor *s)
{
    char token[DL_SECRET_BYTES_MAX], line[OP_PATH_MAX + DL_SECRET_BYTES_MAX];
    struct dl_err err;
    if (s->display->has_told_page || s->endpoints->addresses[0][0] == 0) {
        return;
    }
    s->display->has_told_page = true;
    const struct dl_credential reader = {.holder = DL_HOLDER_READER};
    if (s->endpoints->ca[0] == 0 && op_rundir_credential(&s->dir, &reader, token, &err) == DL_OK) {
        snprintf(line, sizeof line, "dashboard: http://%s/#token=%s", s->endpoints->addresses[0], token);
    } else {
        snprintf(line, sizeof line, "dashboard: diloco dashboard %s", DL_SHELL_WORD(s->dir.path));
    }
    op_terminal_say(&s->display->terminal, line);
}
