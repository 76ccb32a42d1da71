/* diloco-sim: the program that says what a training run would get done on machines that fail, in each form of data
 * parallelism, and how many learners to make. A finished run can tell what the machines are like; alone, it is held
 * against what the simulation predicts of it. This reads the arguments; question.h, answer.h and compare.h do the
 * rest. */
#include <getopt.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/version.h"
#include "forecast/answer.h"
#include "forecast/compare.h"
#include "forecast/past_run.h"
#include "forecast/share.h"

static const char help_head[] =
    "Simulates training on machines that fail, compares methods, and recommends a number of learners.\n"
    "\n"
    "diloco sim --chips 4096 --mtbi 2y [PLAN.yaml] [JOB.yaml]   simulate a cluster\n"
    "diloco sim RUN --learners 64 --mtbi 8h                     scale up the measurements of a finished run\n"
    "diloco sim RUN                                             compare the simulation with that run\n"
    "\n";
static const char help_tail[] =
    "  --elastic              a learner that loses a machine continues on the rest, as in an elastic pool\n"
    "  --speeds 1x:N,0.5x:N   pools of different speeds, instead of --chips\n"
    "  --capacity FILE        accelerators over time, in lines such as \"2h 512\", instead of --chips\n"
    "  --learners N,N,..      numbers of learners to compare, each at most 64 [2,4,8,16 and the most]\n"
    "  --share                print only the merged share of JOB.yaml, and with --mtbi a shape; needs --step\n"
    "  --explain              show how goodput depends on each assumption\n"
    "  --html FILE            also write a report with charts\n"
    "  --json                 print JSON\n"
    "\n"
    "Defaults are in brackets. Numbers take the suffixes k, M, B or G, and T; times take ms, s, min, h, d, w, y.\n"
    "PLAN.yaml holds options as fields, and can define pools:\n"
    "    pools: [{name: own, chips: 4096}, {name: spot, chips: 2048, speed: 0.5, mtbi: 20d, link: 5G}]\n"
    "JOB.yaml supplies the sync interval, the quantization, the model size and the limits of an elastic pool.\n"
    "Goodput is the share of accelerator time that is spent on training steps.\n";

enum argument { SPEEDS = 512, CAPACITY, LEARNERS, ELASTIC, SHARE, EXPLAIN, HTML, JSON, HELP, VERSION };

struct arguments {
    struct sim_question question;
    const char *capacity, *html;
    bool share, explain, json;
    bool is_plan; /* An option was given that only a plan takes. */
};

static void print_help(void)
{
    fputs(help_head, stdout);
    for (int i = 0; i < SIM_FIELDS; i++) {
        const struct sim_field_info *field = &sim_fields[i];
        char option[40], otherwise[DL_QUANTITY_MAX] = "";
        snprintf(option, sizeof option, "--%s %s", field->name, field->value == NULL ? "" : field->value);
        if (field->otherwise > 0 && field->unit != SIM_UNIT_FLAG) {
            (void)(field->unit == SIM_UNIT_SECONDS ? dl_seconds_text(field->otherwise, otherwise)
                                                   : dl_count_text(field->otherwise, otherwise));
        }
        printf("  %-22s %s%s%s%s\n", option, field->text, otherwise[0] != 0 ? " [" : "", otherwise,
               otherwise[0] != 0 ? "]" : "");
    }
    fputs(help_tail, stdout);
}

static bool take(int argument, const char *text, struct arguments *out)
{
    out->is_plan = out->is_plan || (argument != SIM_SEED && argument != JSON);
    if (argument < SIM_FIELDS) {
        return sim_question_say(&out->question, (enum sim_field)argument, text);
    }
    switch ((enum argument)argument) {
    case SPEEDS: return sim_question_say_speeds(&out->question, text);
    case LEARNERS: return sim_question_say_learners(&out->question, text);
    case CAPACITY: out->capacity = text; return true;
    case HTML: out->html = text; return true;
    case ELASTIC: out->question.said[SIM_WHOLE] = 0; return true;
    case SHARE: out->share = true; return true;
    case EXPLAIN: out->explain = true; return true;
    case JSON: out->json = true; return true;
    case HELP:
    case VERSION: return true;
    }
    return false;
}

/* Returns an exit code, or -1 to go on. */
static int parse(int argc, char **argv, struct arguments *out)
{
    static const struct option others[] = {{"speeds", required_argument, NULL, SPEEDS},
                                           {"capacity", required_argument, NULL, CAPACITY},
                                           {"learners", required_argument, NULL, LEARNERS},
                                           {"elastic", no_argument, NULL, ELASTIC},
                                           {"share", no_argument, NULL, SHARE},
                                           {"explain", no_argument, NULL, EXPLAIN},
                                           {"html", required_argument, NULL, HTML},
                                           {"json", no_argument, NULL, JSON},
                                           {"help", no_argument, NULL, HELP},
                                           {"version", no_argument, NULL, VERSION},
                                           {NULL, 0, NULL, 0}};
    struct option options[SIM_FIELDS + DL_COUNT_OF(others)];
    for (int i = 0; i < SIM_FIELDS; i++) {
        int takes = sim_fields[i].value == NULL ? no_argument : required_argument;
        options[i] = (struct option){sim_fields[i].name, takes, NULL, i};
    }
    memcpy(options + SIM_FIELDS, others, sizeof others);
    int index = 0;
    for (int c = getopt_long(argc, argv, "h", options, &index); c != -1;
         c = getopt_long(argc, argv, "h", options, &index)) {
        if (c == 'h' || c == HELP) {
            print_help();
            return DL_EXIT_OK;
        }
        if (c == VERSION) {
            printf("diloco-sim " DL_VERSION "\n");
            return DL_EXIT_OK;
        }
        if (c == '?') {
            return DL_EXIT_USAGE;
        }
        if (!take(c, optarg, out)) {
            fprintf(stderr, "diloco sim: --%s does not take '%s'; see diloco sim --help\n", options[index].name,
                    optarg);
            return DL_EXIT_USAGE;
        }
    }
    return -1;
}

static enum dl_rc answer(struct arguments *arguments, char **files, struct dl_err *err)
{
    struct sim_question *question = &arguments->question;
    enum dl_rc rc = arguments->explain && arguments->json
                        ? dl_err_set(err, DL_EINVAL, "--explain prints a table: leave --json out")
                        : DL_OK;
    for (; *files != NULL && rc == DL_OK; files++) {
        rc = sim_past_run_is_there(*files) ? sim_question_read_run(question, *files, err)
                                           : sim_question_read(question, *files, err);
    }
    if (rc == DL_OK && arguments->share) {
        bool has_more = arguments->json || arguments->explain || arguments->html != NULL || arguments->capacity != NULL;
        return has_more ? dl_err_set(err, DL_EINVAL, "--share excludes --json, --explain, --html and --capacity")
                        : sim_share_print(question, err);
    }
    if (rc == DL_OK && arguments->capacity != NULL) {
        rc = question->pool_count > 0 ? dl_err_set(err, DL_EINVAL, "--capacity: with pools, say it for one of them")
                                      : sim_question_read_capacity(question, 0, arguments->capacity, err);
    }
    if (rc == DL_OK) {
        rc = sim_question_make(question, err);
    }
    struct sim_answer result;
    if (rc == DL_OK) {
        rc = sim_answer_make(question, &result, err);
    }
    if (rc == DL_OK && arguments->json) {
        sim_answer_print_json(&result);
    } else if (rc == DL_OK) {
        sim_answer_print(&result);
        rc = arguments->explain ? sim_answer_explain(&result, err) : DL_OK;
    }
    if (rc == DL_OK && arguments->html != NULL) {
        rc = sim_answer_write_page(&result, arguments->html, err);
    }
    return rc;
}

int main(int argc, char **argv)
{
    struct arguments arguments = {0};
    sim_question_init(&arguments.question);
    int code = parse(argc, argv, &arguments);
    if (code >= 0) {
        return code;
    }
    struct dl_err err;
    enum dl_rc rc = DL_OK;
    if (optind + 1 == argc && !arguments.is_plan && sim_past_run_is_there(argv[optind])) {
        uint64_t seed = (uint64_t)sim_question_value(&arguments.question, 0, SIM_SEED);
        rc = sim_compare_run(argv[optind], seed, arguments.json, &err);
    } else {
        rc = answer(&arguments, argv + optind, &err);
    }
    if (rc != DL_OK) {
        fprintf(stderr, "diloco sim: %s\n", err.text);
    }
    sim_question_release(&arguments.question);
    bool is_wrong = rc == DL_EINVAL || rc == DL_ENOTFOUND || rc == DL_EDENIED;
    return rc == DL_OK ? DL_EXIT_OK : is_wrong ? DL_EXIT_USAGE : DL_EXIT_FAILED;
}
