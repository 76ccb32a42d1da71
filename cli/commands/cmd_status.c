/* diloco status and diloco top: show a job's progress and learners, once or until it ends. */
#include <string.h>

#include "cli/cluster/follow.h"
#include "cli/commands/options.h"
#include "cli/view/outcome_text.h"
#include "cli/view/url.h"
#include "common/mem.h"

struct wanted { /* What the command line asks for. */
    const char *what;
    const char *ca;                /* Certificate authority for an https URL; NULL: the system's. */
    const char *token_file;        /* For a URL: whom to show oneself as; NULL: nobody. */
    struct op_cluster_place place; /* For a job in a cluster. */
    bool is_json;
};

static bool is_url(const char *what)
{
    return what != NULL && (strncmp(what, "http://", 7) == 0 || strncmp(what, "https://", 8) == 0);
}

static enum dl_rc source_open(const struct wanted *wanted, struct op_target *out, struct dl_err *err)
{
    if (op_cli_is_kubectl && wanted->what == NULL) {
        return dl_err_set(err, DL_EINVAL, "name a job: kubectl diloco status JOB [-n NAMESPACE] (kubectl get ddj)");
    }
    if (!is_url(wanted->what) && (wanted->ca != NULL || wanted->token_file != NULL)) {
        return dl_err_set(err, DL_EINVAL, "%s is for the address of a syncer, such as https://HOST:PORT",
                          wanted->ca != NULL ? "--tls-ca" : "--token-file");
    }
    return is_url(wanted->what) ? op_target_refuse_place(&wanted->place, err)
                                : op_target_open(wanted->what, &wanted->place, out, err);
}

/* Reads the arguments of `status` and `top`. */
static int parse(const char *command, const char *help, int argc, char **argv, struct wanted *out)
{
    const struct dl_option options[] = {
        {"json", NULL, "print JSON", .flag = &out->is_json},
        {"token-file", "FILE", "any token of the job, which also verifies an https:// syncer",
         .text = &out->token_file},
        {"tls-ca", "FILE", "verify the syncer with this CA instead of the system's", .text = &out->ca},
        {0},
    };
    const struct op_syntax syntax = {.command = command,
                                     .help = help,
                                     .options = options,
                                     .place = &out->place,
                                     .operands_max = 1,
                                     .usage = "one run or job at a time"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    out->what = parsed.first;
    return OP_CLI_RUN;
}

static enum dl_rc source_read(const struct wanted *wanted, struct op_target *target, struct op_view *view,
                              struct dl_err *err)
{
    return target->ops == NULL ? op_view_from_url(wanted->what, wanted->ca, wanted->token_file, view, err)
                               : target->ops->view(target, view, err);
}

/* --- status --- */

static void print_frame(const struct op_view *view)
{
    struct op_frame *frame = malloc(sizeof *frame);
    struct op_render_options options = {.width = 160, .height = OP_FRAME_LINES_MAX};
    if (frame != NULL) {
        op_render_frame(view, &options, frame);
        for (uint32_t i = 0; i < frame->line_count; i++) {
            puts(frame->text + frame->lines[i]);
        }
    }
    free(frame);
    op_outcome_print_usage(&view->outcome, stdout);
    op_outcome_print_causes(&view->outcome, stdout);
    op_outcome_print_warnings(&view->outcome, false, stdout);
    op_outcome_print_warnings(&view->outcome, true, stdout);
}

static const char status_help[] =
    "usage: diloco status [RUN|URL|ddj/JOB] [options]\n"
    "\n"
    "Show a job's progress and learners. RUN is a run folder (default: the newest one in ./runs). URL is a\n"
    "syncer's http:// or https:// address; separate several shards with commas. For a job in a cluster, you need\n"
    "permission to get decoupleddilocojobs, and pods/proxy or pods/portforward.";

int op_cmd_status(int argc, char **argv)
{
    struct wanted wanted = {0};
    int code = parse("status", status_help, argc, argv, &wanted);
    if (code != OP_CLI_RUN) {
        return code;
    }
    struct dl_err err = {.text = ""};
    OP_AUTO_TARGET target = {0};
    struct op_view *view = NULL;
    enum dl_rc rc = source_open(&wanted, &target, &err);
    rc = rc == DL_OK ? op_view_new(&view, &err) : rc;
    rc = rc == DL_OK ? source_read(&wanted, &target, view, &err) : rc;
    if (rc == DL_OK && wanted.is_json) {
        DL_AUTO_FREE char *text = op_view_to_json(view);
        puts(text != NULL ? text : "{}");
    } else if (rc == DL_OK) {
        print_frame(view);
    }
    op_view_free(view);
    return op_cli_end("status", rc, &err);
}

/* --- top --- */

static const char top_help[] = "usage: diloco top [RUN|URL|ddj/JOB] [options]\n"
                               "\n"
                               "Watch a job's status until it ends. Ctrl-C leaves the job running.";

/* Without a terminal, the headline of the outcome is printed whenever its `reason` changes, and at the end. */
static void show_top(const struct op_view *view, struct op_terminal *terminal, char reason[OP_CONDITION_REASON_MAX])
{
    char line[OP_OUTCOME_LINE_MAX];
    if (terminal->is_terminal) {
        op_terminal_draw(terminal, view);
        return;
    }
    op_render_line(view, line, sizeof line);
    op_terminal_say(terminal, line);
    if ((view->is_over || strcmp(reason, view->outcome.reason) != 0) &&
        op_outcome_headline(&view->outcome, line)[0] != 0) {
        op_terminal_say(terminal, line);
    }
    memcpy(reason, view->outcome.reason, OP_CONDITION_REASON_MAX);
}

int op_cmd_top(int argc, char **argv)
{
    struct wanted wanted = {0};
    int code = parse("top", top_help, argc, argv, &wanted);
    if (code != OP_CLI_RUN) {
        return code;
    }
    struct dl_err err = {.text = ""};
    OP_AUTO_TARGET target = {0};
    struct op_view *view = NULL;
    struct op_terminal terminal = {.fd = -1};
    struct op_told told = {{0}};
    char reason[OP_CONDITION_REASON_MAX] = "";
    enum dl_rc rc = source_open(&wanted, &target, &err);
    rc = rc == DL_OK ? op_view_new(&view, &err) : rc;
    rc = rc == DL_OK ? op_terminal_init(&terminal, STDOUT_FILENO, true, &err) : rc;
    DL_AUTO_FD int signals = op_follow_open_signals();
    while (rc == DL_OK && (rc = source_read(&wanted, &target, view, &err)) == DL_OK) {
        op_outcome_announce(&view->outcome, &told, &terminal);
        show_top(view, &terminal, reason);
        if (view->is_over || op_follow_wait(signals, &terminal)) {
            break;
        }
    }
    if (rc == DL_OK && view->is_over) {
        op_outcome_print_usage(&view->outcome, stdout);
        op_outcome_print_causes(&view->outcome, stdout);
        op_outcome_print_warnings(&view->outcome, true, stdout);
    }
    op_terminal_release(&terminal);
    op_view_free(view);
    return op_cli_end("top", rc, &err);
}
