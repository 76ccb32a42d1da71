/* What a person sees of a run: the terminal or its lines, status.json, and the trainers' warnings. */
#ifndef OP_LOCAL_DISPLAY_H
#define OP_LOCAL_DISPLAY_H

#include "cli/supervisor/context.h"
#include "cli/view/terminal.h"
#include "common/clock.h"

#define OP_DRAW_INTERVAL_NS (100 * DL_NS_PER_MS)

struct op_local_display {
    struct op_terminal terminal;
    int64_t drawn_ns, line_ns, saved_ns, bounded_ns;
    uint64_t line_tokens; /* Trained when the last line was printed. */
    uint64_t events_shown;
    size_t warnings_shown_bytes; /* How much of the trainers' warnings has been read. */
    struct op_told told;
    int64_t calm_ns; /* When the run was last without trouble. */
    char told_trouble[OP_CONDITION_REASON_MAX];
    uint64_t given_outcome; /* A hash of the record that the first syncer has. */
    bool has_told_page;     /* Where the dashboard is. */
};

DL_MUST_CHECK enum dl_rc op_display_init(struct op_supervisor *s, struct dl_err *err);
void op_display_on_resize(struct op_supervisor *s);
void op_display_tell_page(struct op_supervisor *s);
void op_display_turn(struct op_supervisor *s);
void op_display_now(struct op_supervisor *s);   /* Before the loop is busy for long. */
void op_display_final(struct op_supervisor *s); /* Once all processes are gone. */

/* display_outcome.c */
void op_display_reset_warnings(const struct op_supervisor *s); /* Before any trainer starts. */
void op_display_read_warnings(struct op_supervisor *s);
void op_display_outcome(struct op_supervisor *s);                /* After the view was updated. */
void op_display_withdraw_outcome(const struct op_supervisor *s); /* No syncer needs it any more. */

#endif
