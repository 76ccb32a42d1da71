/* diloco dashboard: the dashboard of runs and of jobs in a cluster, in a browser on this machine. */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cli/backend/dashboard.h"
#include "cli/commands/options.h"
#include "common/mem.h"

#define TURN_MS 1000

static const char help[] =
    "usage: diloco dashboard [RUN|ddj/JOB]... [options]\n"
    "\n"
    "Open the read-only dashboard of a run in a browser and serve it until Ctrl-C. Finished runs work too, and\n"
    "several runs are overlaid. To view it from another machine, use ssh -L PORT:127.0.0.1:PORT HOST.";

struct arguments {
    struct op_cluster_place place; /* For jobs in a cluster. */
    const char *host, *port;
    bool is_quiet;
    uint32_t count;
    const char *what[OP_DASHBOARD_JOBS_MAX];
};

static int parse(int argc, char **argv, struct arguments *out)
{
    char usage[64];
    snprintf(usage, sizeof usage, "name runs or jobs, at most %d, and options (--help)", OP_DASHBOARD_JOBS_MAX);
    const struct dl_option options[] = {
        {"no-open", NULL, "print the URL without opening a browser", .flag = &out->is_quiet},
        {"host", "IP", "address to listen on (default 127.0.0.1; in a container, 0.0.0.0). The page has no TLS.",
         .text = &out->host},
        {"port", "N", "port to listen on (default: any free port)", .text = &out->port},
        {0},
    };
    const struct op_syntax syntax = {.command = "dashboard",
                                     .help = help,
                                     .options = options,
                                     .place = &out->place,
                                     .operands_max = OP_DASHBOARD_JOBS_MAX,
                                     .usage = usage};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    for (int i = 0; i < parsed.operands.count; i++) {
        out->what[out->count++] = parsed.operands.items[i];
    }
    return out->port[strspn(out->port, "0123456789")] == 0 ? OP_CLI_RUN : op_cli_usage("dashboard", "%s", usage);
}

/* Opens the address where there is a desktop. Whatever the browser says goes nowhere. */
static void open_browser(const char *address)
{
    bool is_desktop = getenv("DISPLAY") != NULL || getenv("WAYLAND_DISPLAY") != NULL;
    if (is_desktop && fork() == 0) {
        (void)!freopen("/dev/null", "w", stdout);
        (void)!freopen("/dev/null", "w", stderr);
        execlp("xdg-open", "xdg-open", address, (char *)NULL);
        _exit(127);
    }
}

static volatile sig_atomic_t is_over;

static void on_signal(int number)
{
    (void)number;
    is_over = 1;
}

static void serve(struct op_dashboard *dashboard, bool is_quiet)
{
    const struct sigaction action = {.sa_handler = on_signal};
    sigaction(SIGINT, &action, NULL);
    sigaction(SIGTERM, &action, NULL);
    signal(SIGCHLD, SIG_IGN); /* The browser's opener needs nobody to wait for it. */
    printf("dashboard: %s\n", op_dashboard_address(dashboard));
    fflush(stdout);
    if (!is_quiet) {
        open_browser(op_dashboard_address(dashboard));
    }
    while (is_over == 0) {
        op_dashboard_turn(dashboard, TURN_MS);
    }
}

int op_cmd_dashboard(int argc, char **argv)
{
    struct arguments arguments = {.host = "127.0.0.1", .port = "0"};
    int code = parse(argc, argv, &arguments);
    if (code != OP_CLI_RUN) {
        return code;
    }
    if (op_cli_is_kubectl && arguments.count == 0) {
        return op_cli_usage("dashboard", "name a job: kubectl diloco dashboard JOB [-n NAMESPACE] (kubectl get ddj)");
    }
    struct dl_err err = {.text = ""};
    struct op_dashboard *dashboard = NULL;
    char address[64];
    uint32_t count = DL_MAX(arguments.count, 1u), opened = 0;
    struct op_target *jobs = calloc(count, sizeof *jobs);
    bool has_job = false; /* Runs of this machine may be laid over jobs in a cluster. */
    for (uint32_t i = 0; i < arguments.count; i++) {
        has_job = has_job || op_target_job_name(arguments.what[i], &arguments.place) != NULL;
    }
    enum dl_rc rc = jobs != NULL ? DL_OK : dl_err_set(&err, DL_ENOMEM, "no memory");
    for (; rc == DL_OK && opened < count; opened++) {
        const char *what = arguments.what[opened];
        bool is_beside = has_job && op_target_job_name(what, &arguments.place) == NULL;
        const struct op_cluster_place here = {0};
        rc = op_target_open(what, is_beside ? &here : &arguments.place, &jobs[opened], &err);
    }
    snprintf(address, sizeof address, "%.48s:%.8s", arguments.host, arguments.port);
    rc = rc == DL_OK ? op_dashboard_new(jobs, count, address, &dashboard, &err) : rc;
    if (rc == DL_OK) {
        serve(dashboard, arguments.is_quiet);
    }
    op_dashboard_free(dashboard);
    for (uint32_t i = 0; i < opened; i++) {
        op_target_close(&jobs[i]);
    }
    free(jobs);
    return op_cli_end("dashboard", rc, &err);
}
