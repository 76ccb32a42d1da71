/* Tests what `diloco run` needs for programs of the user's own: finding and keeping their command lines, the
 * environment that they get, the GPUs that they share, and ending what they leave behind. */
#include <errno.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cli/process/devices.h"
#include "cli/process/environment.h"
#include "cli/process/strays.h"
#include "cli/run_folder/trainer.h"
#include "common/mem.h"
#include "tests/unit/unit.h"

static char folder[] = "/tmp/unit-trainer-XXXXXX";

static void make_file(const char *name, mode_t mode)
{
    DL_AUTO_FILE FILE *file = fopen(name, "we");
    CU_ASSERT_PTR_NOT_NULL_FATAL(file);
    CU_ASSERT_EQUAL(chmod(name, mode), 0);
}

/* --- the environment --- */

static void test_users_choices_stay_and_the_jobs_are_set(void)
{
    char a[] = "A=1", own[] = "OMP_NUM_THREADS=7", empty[] = "E=";
    char *from[] = {a, own, empty, NULL};
    struct op_environment environment;
    op_environment_init(&environment, from);
    op_environment_set(&environment, "A", "%d", 2);
    op_environment_set(&environment, "NEW", "%s", "x=y");
    op_environment_offer(&environment, "OMP_NUM_THREADS", "1");
    op_environment_offer(&environment, "E", "1");
    op_environment_offer(&environment, "OMP_NUM", "3"); /* The beginning of another name. */
    CU_ASSERT_STRING_EQUAL(op_environment_value(&environment, "A"), "2");
    CU_ASSERT_STRING_EQUAL(op_environment_value(&environment, "NEW"), "x=y");
    CU_ASSERT_STRING_EQUAL(op_environment_value(&environment, "OMP_NUM_THREADS"), "7");
    CU_ASSERT_STRING_EQUAL(op_environment_value(&environment, "E"), "");
    CU_ASSERT_STRING_EQUAL(op_environment_value(&environment, "OMP_NUM"), "3");
    CU_ASSERT_PTR_NULL(op_environment_value(&environment, "B"));
    for (int i = 0; i < 300; i++) {
        char name[16];
        snprintf(name, sizeof name, "V%d", i);
        op_environment_set(&environment, name, "%d", i);
    }
    char *const *all = op_environment_get(&environment);
    CU_ASSERT_PTR_NOT_NULL_FATAL(all);
    int count = 0;
    while (all[count] != NULL) {
        count++;
    }
    CU_ASSERT_EQUAL(count, 305);
    CU_ASSERT_STRING_EQUAL(from[0], "A=1");
    op_environment_release(&environment);
}

/* --- GPUs --- */

static void test_learners_are_spread_over_gpus(void)
{
    static const char *const entries[] = {"nvidia0",   "nvidia1", "nvidia10",   "nvidia3",
                                          "nvidiactl", "nvidia",  "nvidia-uvm", "tty0"};
    CU_ASSERT_EQUAL_FATAL(mkdir("dev", 0777), 0);
    CU_ASSERT_EQUAL(op_devices_count("dev"), 0);
    CU_ASSERT_EQUAL(op_devices_count("nowhere"), 0);
    for (size_t i = 0; i < DL_COUNT_OF(entries); i++) {
        char path[64];
        snprintf(path, sizeof path, "dev/%s", entries[i]);
        make_file(path, 0666);
    }
    CU_ASSERT_EQUAL(op_devices_count("dev"), 4);
    static const struct {
        uint32_t devices, each, learner;
        const char *expected;
    } rows[] = {
        {4, 1, 0, "0"},       {4, 1, 3, "3"},   {4, 1, 4, "0"}, /* The fifth shares with the first. */
        {4, 2, 0, "0,1"},     {4, 2, 1, "2,3"}, {4, 2, 2, "0,1"}, {5, 2, 1, "2,3"},
        {4, 4, 7, "0,1,2,3"}, {4, 5, 0, NULL},  {0, 1, 0, NULL},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        char chosen[OP_DEVICES_TEXT_MAX] = "";
        CU_ASSERT_EQUAL(op_devices_choose(rows[i].devices, rows[i].each, rows[i].learner, chosen),
                        rows[i].expected != NULL);
        CU_ASSERT_STRING_EQUAL(chosen, rows[i].expected != NULL ? rows[i].expected : "");
    }
    char among[OP_DEVICES_TEXT_MAX];
    CU_ASSERT(op_devices_choose_among("4,5,6,7", 2, 1, among) && strcmp(among, "6,7") == 0);
    CU_ASSERT(op_devices_choose_among("GPU-a1,GPU-b2,-1,3", 1, 2, among) && strcmp(among, "GPU-a1") == 0);
    CU_ASSERT(!op_devices_choose_among("", 1, 0, among) && !op_devices_choose_among("-1", 1, 0, among));
}

static void test_amd_gpus_are_counted(void)
{
    static const char *const vendors[] = {"0x1002\n", "0x8086\n", "0x1002\n"};
    CU_ASSERT_FATAL(mkdir("amd", 0777) == 0 && mkdir("amd/dri", 0777) == 0);
    for (size_t i = 0; i < DL_COUNT_OF(vendors); i++) { /* One folder stands for the nodes and their attributes. */
        char path[64];
        snprintf(path, sizeof path, "amd/dri/renderD%zu", 128 + i);
        CU_ASSERT_EQUAL(mkdir(path, 0777), 0);
        snprintf(path, sizeof path, "amd/dri/renderD%zu/device", 128 + i);
        CU_ASSERT_EQUAL(mkdir(path, 0777), 0);
        snprintf(path, sizeof path, "amd/dri/renderD%zu/device/vendor", 128 + i);
        FILE *file = fopen(path, "we");
        CU_ASSERT_FATAL(file != NULL);
        fputs(vendors[i], file);
        fclose(file);
    }
    CU_ASSERT_EQUAL(op_devices_count_amd("amd", "amd/dri", NULL), 0); /* Graphics only. */
    make_file("amd/kfd", 0666);
    CU_ASSERT_EQUAL(op_devices_count_amd("amd", "amd/dri", NULL), 2);
    CU_ASSERT_EQUAL(op_devices_count_amd("amd", "amd/dri", "4,5,GPU-1f"), 3);
    CU_ASSERT_EQUAL(op_devices_count_amd("amd", "amd/dri", ""), 0);
}

/* --- command lines --- */

static void test_programs_are_found_as_a_shell_finds_them(void)
{
    struct dl_err err;
    struct op_trainer trainer;
    char path[128], name[] = "trains", argument[] = "--rate 1", here[] = "./trains", missing[] = "trainz",
                    script[] = "x.py";
    char *plain[] = {name, argument, NULL}, *placed[] = {here, NULL}, *wrong[] = {missing, NULL},
         *python[] = {script, NULL};
    CU_ASSERT_EQUAL_FATAL(mkdir("tools", 0777), 0);
    make_file("tools/trains", 0777);
    make_file("tools/trainz3", 0777);
    make_file("trains", 0666);
    snprintf(path, sizeof path, "/nowhere:%s/tools", folder);
    setenv("PATH", path, 1);
    CU_ASSERT_EQUAL_FATAL(op_trainer_make(plain, "trains 'two words' three", &trainer, &err), DL_OK);
    snprintf(path, sizeof path, "%s/tools/trains", folder);
    CU_ASSERT_STRING_EQUAL(trainer.learner[0], path);
    CU_ASSERT_STRING_EQUAL(trainer.learner[1], argument);
    CU_ASSERT_PTR_NULL(trainer.learner[2]);
    CU_ASSERT_STRING_EQUAL(trainer.evaluator[0], path);
    CU_ASSERT_STRING_EQUAL(trainer.evaluator[1], "two words");
    CU_ASSERT_STRING_EQUAL(trainer.evaluator[2], "three");
    CU_ASSERT_STRING_EQUAL(trainer.folder, folder);
    op_trainer_release(&trainer);
    CU_ASSERT_EQUAL(op_trainer_make(placed, NULL, &trainer, &err), DL_EDENIED); /* Nobody may execute it. */
    CU_ASSERT_EQUAL(op_trainer_make(wrong, NULL, &trainer, &err), DL_ENOTFOUND);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "there is trainz3"));
    CU_ASSERT_EQUAL(op_trainer_make(python, NULL, &trainer, &err), DL_ENOTFOUND);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "python3 x.py"));
    CU_ASSERT_EQUAL(op_trainer_make(plain, "trains | trains", &trainer, &err), DL_EINVAL);
    CU_ASSERT_EQUAL(op_trainer_make(plain, "", &trainer, &err), DL_EINVAL);
    CU_ASSERT_EQUAL(op_trainer_make(plain, "$(trains)", &trainer, &err), DL_EINVAL); /* Nothing is executed for it. */
}

static void test_command_lines_are_kept_with_the_run(void)
{
    struct dl_err err;
    struct op_rundir dir;
    struct op_trainer read;
    char program[] = "/bin/sh", argument[] = "say \"ü\"\n", here[] = "/tmp";
    char *learner[] = {program, argument, NULL};
    struct op_trainer kept = {.learner = learner, .folder = here, .ranks = {2, 6, 2}};
    snprintf(dir.path, sizeof dir.path, "%s", folder);
    CU_ASSERT_EQUAL_FATAL(op_trainer_load(folder, &read, &err), DL_OK);
    CU_ASSERT_PTR_NULL(read.learner); /* The built-in trainer's run. */
    CU_ASSERT_EQUAL_FATAL(op_trainer_save(&kept, &dir, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(op_trainer_load(folder, &read, &err), DL_OK);
    CU_ASSERT_STRING_EQUAL(read.learner[1], argument);
    CU_ASSERT_PTR_NULL(read.learner[2]);
    CU_ASSERT(read.evaluator == NULL && strcmp(read.folder, here) == 0);
    CU_ASSERT(read.ranks.min == 2 && read.ranks.max == 6 && read.ranks.step == 2);
    op_trainer_release(&read);
    static const char *const damaged[] = {"", "{", "[]{", "{\"learner\": [\"a\", true], \"folder\": \"/tmp\"}",
                                          "{\"learner\": [\"a\"], \"folder\": \"/nowhere\"}"};
    for (size_t i = 0; i < DL_COUNT_OF(damaged); i++) {
        CU_ASSERT_EQUAL_FATAL(op_rundir_write(&dir, "trainer.json", damaged[i], 0666, &err), DL_OK);
        CU_ASSERT_NOT_EQUAL(op_trainer_load(folder, &read, &err), DL_OK);
    }
}

/* --- what is left behind --- */

static pid_t start_sleeper(char *const *environment)
{
    char program[] = "/bin/sleep", seconds[] = "600";
    pid_t pid = fork();
    if (pid == 0) {
        execve(program, (char *const[]){program, seconds, NULL}, environment);
        _exit(127);
    }
    CU_ASSERT_FATAL(pid > 0);
    return pid;
}

static void test_only_processes_with_all_items_are_killed(void)
{
    char run[64], uid[] = "UNIT_UID=learner-1.1", longer[] = "UNIT_UID=learner-1.12";
    snprintf(run, sizeof run, "UNIT_RUN=%s", folder);
    char *mine[] = {uid, run, NULL}, *other[] = {run, longer, NULL};
    pid_t victim = start_sleeper(mine), bystander = start_sleeper(other);
    const char *const items[] = {run, uid, NULL};
    unsigned int found = 0;
    for (int i = 0; i < 1000 && found == 0; i++) { /* Its environment is seen once the program runs. */
        found = op_strays_kill(items);
        usleep(found == 0 ? 1000 : 0);
    }
    int status = 0;
    CU_ASSERT_EQUAL(found, 1);
    CU_ASSERT_EQUAL(waitpid(victim, &status, 0), victim);
    CU_ASSERT(WIFSIGNALED(status) && WTERMSIG(status) == SIGKILL);
    CU_ASSERT_EQUAL(op_strays_kill(items), 0);
    CU_ASSERT_EQUAL(waitpid(bystander, &status, WNOHANG), 0);
    kill(bystander, SIGKILL);
    waitpid(bystander, &status, 0);
}

int main(void)
{
    if (mkdtemp(folder) == NULL || chdir(folder) != 0) {
        return 2;
    }
    static const struct unit_case cases[] = {
        {"only processes with all items are killed", test_only_processes_with_all_items_are_killed},
        {"users' choices stay and the job's are set", test_users_choices_stay_and_the_jobs_are_set},
        {"learners are spread over GPUs", test_learners_are_spread_over_gpus},
        {"AMD GPUs are counted", test_amd_gpus_are_counted},
        {"command lines are kept with the run", test_command_lines_are_kept_with_the_run},
        {"programs are found as a shell finds them", test_programs_are_found_as_a_shell_finds_them},
    };
    int status = unit_main("trainer", cases, DL_COUNT_OF(cases));
    char command[64];
    snprintf(command, sizeof command, "/bin/rm -r %s", folder);
    return system(command) == 0 ? status : 2;
}
