/* diloco: the command that a person types. */
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "cli/cluster/cluster.h"
#include "cli/commands/cli.h"
#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/version.h"

static const char kubectl_help[] =
    "kubectl diloco: inspect and manage the DecoupledDiLoCoJobs of a cluster\n"
    "\n"
    "  kubectl diloco submit JOB.yaml -- PROGRAM ARGS  train with the code in this folder\n"
    "  kubectl diloco submit --resume JOB              attach, or give it new code, arguments or a budget\n"
    "  kubectl diloco logs JOB [--learner N]           follow a learner's output\n"
    "  kubectl diloco status JOB [--json]              show a job's progress and learners\n"
    "  kubectl diloco top JOB                          watch the status live\n"
    "  kubectl diloco dashboard JOB                    open the dashboard in a browser\n"
    "  kubectl diloco export JOB --out DIR             download the weights, even after the job is deleted\n"
    "  kubectl diloco checkpoint JOB [--name NAME]     create a checkpoint and upload it\n"
    "  kubectl diloco stop JOB                         stop gracefully and export the weights\n"
    "  kubectl diloco rollback JOB [--checkpoint ID]   roll back to a checkpoint\n"
    "  kubectl diloco check --cluster JOB.yaml         validate a job and estimate its resources\n"
    "  kubectl diloco chaos JOB --yes                  delete random pods and report the effect\n"
    "  kubectl diloco invite JOB --site NAME           let another site add learners\n"
    "  kubectl diloco invitations JOB                  list the invitations\n"
    "  kubectl diloco vouch JOB SITE                   trust a site whose data or code differs\n"
    "  kubectl diloco revoke JOB SITE                  revoke a site's invitations\n"
    "  kubectl diloco token JOB --learner N            create an access token\n"
    "  kubectl diloco ban JOB LEARNER                  disconnect a learner and revoke its token\n"
    "\n"
    "-n, --context and --kubeconfig work as in kubectl. Use kubectl itself to get, describe, scale, patch and\n"
    "delete ddj/JOB. For local runs, see `diloco help`.\n";

static const char help[] =
    "diloco: run and manage Decoupled DiLoCo training jobs\n"
    "\n"
    "  diloco run JOB.yaml [options]         train on this machine with the built-in trainer\n"
    "  diloco run JOB.yaml -- PROGRAM ARGS   train on this machine with your own program\n"
    "  diloco run --resume RUN [JOB.yaml]    resume a run\n"
    "  diloco submit JOB.yaml -- PROGRAM     train on Kubernetes with the code in this folder\n"
    "  diloco submit --resume JOB            attach to that job, or give it new code, arguments or a budget\n"
    "  diloco check [--cluster] JOB.yaml     validate a job and estimate its resources\n"
    "  diloco selftest [options]             check the exchange on this machine's accelerators\n"
    "  diloco status [RUN|URL|ddj/JOB]       show progress and learners\n"
    "  diloco top [RUN|URL|ddj/JOB]          watch the status live\n"
    "  diloco logs [RUN|ddj/JOB]             follow a learner's output\n"
    "  diloco dashboard [RUN|ddj/JOB]...     open the dashboard in a browser\n"
    "  diloco scale RUN|ddj/JOB N            change the number of learners, or one learner's ranks\n"
    "  diloco kill RUN learner ID [SIGNAL]   send a signal to a learner or a syncer\n"
    "  diloco chaos RUN|ddj/JOB [options]    inject faults and report their effect\n"
    "  diloco stop RUN|ddj/JOB               stop a run gracefully and export its weights\n"
    "  diloco generate [RUN] [options]       generate text with the trained model\n"
    "  diloco checkpoint [RUN|ddj/JOB]       create, list or remove checkpoints\n"
    "  diloco rollback RUN|ddj/JOB [options] roll back to a checkpoint\n"
    "  diloco export [RUN|ddj/JOB] --out DIR export the weights as safetensors\n"
    "  diloco replay [RUN] [options]         replay a run of the built-in trainer and compare it bit for bit\n"
    "  diloco sim --chips N --mtbi TIME      simulate the cost of failures and suggest a number of learners\n"
    "  diloco invite RUN|ddj/JOB --site NAME let another site add learners\n"
    "  diloco invitations [RUN|ddj/JOB]      list the invitations\n"
    "  diloco vouch RUN|ddj/JOB SITE         trust a site whose data or code differs\n"
    "  diloco revoke RUN|ddj/JOB SITE        revoke a site's invitations\n"
    "  diloco join FILE [-- PROGRAM ARGS]    add learners on this machine to a remote job\n"
    "  diloco token [RUN] --learner N        create an access token\n"
    "  diloco ban RUN|ddj/JOB LEARNER        disconnect a learner and revoke its token\n"
    "  diloco version                        print the version\n"
    "\n"
    "RUN is a run folder or its name in ./runs; where it is optional, the default is the newest one there.\n"
    "ddj/JOB is a job in a cluster. Use `diloco COMMAND --help` for details.\n"
    "Exit status: 0 finished, 1 failed, 2 invalid arguments or input, 3 refused, 4 timed out, 5 stopped early.\n";

static const struct {
    const char *name;
    int (*run)(int argc, char **argv);
} commands[] = {
    {"run", op_cmd_run},           {"check", op_cmd_check},
    {"selftest", op_cmd_selftest}, {"status", op_cmd_status},
    {"top", op_cmd_top},           {"dashboard", op_cmd_dashboard},
    {"scale", op_cmd_scale},       {"kill", op_cmd_kill},
    {"stop", op_cmd_stop},         {"generate", op_cmd_generate},
    {"replay", op_cmd_replay},     {"checkpoint", op_cmd_checkpoint},
    {"rollback", op_cmd_rollback}, {"export", op_cmd_export},
    {"sim", op_cmd_sim},           {"token", op_cmd_token},
    {"ban", op_cmd_ban},           {"chaos", op_cmd_chaos},
    {"invite", op_cmd_invite},     {"invitations", op_cmd_invitations},
    {"revoke", op_cmd_revoke},     {"join", op_cmd_join},
    {"submit", op_cmd_submit},     {"logs", op_cmd_logs},
    {"vouch", op_cmd_vouch},
};

/* Says what to use instead if a command for local runs is given a job in a cluster. */
static int refuse_job(int argc, char **argv)
{
    static const char *const instead[][2] = {
        {"run", "use `diloco submit --resume JOB --keep-code`"},
        {"kill", "use `kubectl delete pod` or `diloco chaos`"},
        {"generate", "use `diloco export ddj/JOB --out DIR`, and then `diloco generate DIR`"},
        {"replay", "repeat it with `diloco run` to replay it"},
    };
    const char *what = argc > 2 && strcmp(argv[1], "--resume") == 0 ? argv[2] : argv[1];
    for (size_t i = 0; op_cluster_job_name(what) != NULL && i < DL_COUNT_OF(instead); i++) {
        if (strcmp(argv[0], instead[i][0]) == 0 && access(what, F_OK) != 0) {
            return op_cli_usage(argv[0], "%s is a job in a cluster: %s", what, instead[i][1]);
        }
    }
    return OP_CLI_RUN;
}

int main(int argc, char **argv)
{
    dl_open_standard_files();
    const char *slash = argc > 0 ? strrchr(argv[0], '/') : NULL;
    op_cli_is_kubectl = argc > 0 && strcmp(slash != NULL ? slash + 1 : argv[0], "kubectl-diloco") == 0;
    const char *usage = op_cli_is_kubectl ? kubectl_help : help;
    signal(SIGXFSZ, SIG_IGN); /* A limit on file size is told by the write that failed. */
    if (argc < 2) {
        fputs(usage, stderr);
        return DL_EXIT_USAGE;
    }
    if (argc == 3 && strcmp(argv[1], "help") == 0) {
        static char option[] = "--help";
        argv[1] = argv[2];
        argv[2] = option;
    }
    const char *name = argv[1];
    if (strcmp(name, "help") == 0 || strcmp(name, "--help") == 0 || strcmp(name, "-h") == 0) {
        fputs(usage, stdout);
        return DL_EXIT_OK;
    }
    if (strcmp(name, "version") == 0 || strcmp(name, "--version") == 0) {
        printf("diloco " DL_VERSION "\n");
        return DL_EXIT_OK;
    }
    for (size_t i = 0; i < DL_COUNT_OF(commands); i++) {
        if (strcmp(name, commands[i].name) == 0) {
            int code = refuse_job(argc - 1, argv + 1);
            return code == OP_CLI_RUN ? commands[i].run(argc - 1, argv + 1) : code;
        }
    }
    fprintf(stderr, "diloco: there is no command '%s'; see `diloco help`\n", name);
    return DL_EXIT_USAGE;
}
