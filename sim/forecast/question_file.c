/* Reads plan files, and files that say when how many accelerators are there (question.h). */
#include <ctype.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/os/file.h"
#include "common/text/yaml.h"
#include "sim/forecast/question.h"

#define FILE_BYTES_MAX ((size_t)4 << 20)
#define PATH_BYTES_MAX 4096

/* A path in a file is seen from the file's folder. */
static void beside(const char *file, const char *path, char out[PATH_BYTES_MAX])
{
    const char *slash = strrchr(file, '/');
    int folder = path[0] == '/' || slash == NULL ? 0 : (int)(slash - file + 1);
    snprintf(out, PATH_BYTES_MAX, "%.*s%s", folder, file, path);
}

/* --- capacity ----------------------------------------------------------------------------------------------------- */

/* Rewrites UTF-8 or UTF-16 in place as plain lines without a byte order mark. Entries are ASCII, so any other
 * character can become a question mark. */
static void normalize(char *text, size_t size)
{
    const uint8_t *bytes = (const uint8_t *)text;
    bool is_little = size >= 2 && (memcmp(bytes, "\xff\xfe", 2) == 0 || bytes[1] == 0);
    bool is_big = size >= 2 && (memcmp(bytes, "\xfe\xff", 2) == 0 || bytes[0] == 0);
    size_t width = is_little || is_big ? 2 : 1, used = 0;
    int previous = 0;
    for (size_t at = strncmp(text, "\xef\xbb\xbf", 3) == 0 ? 3 : 0; at + width <= size; at += width) {
        int unit = is_little ? bytes[at] | bytes[at + 1] << 8 : is_big ? bytes[at] << 8 | bytes[at + 1] : bytes[at];
        if (unit != 0xfeff && !(unit == '\n' && previous == '\r')) {
            text[used++] = (char)(unit == '\r' ? '\n' : unit > 0 && unit < 0x80 ? unit : '?');
        }
        previous = unit;
    }
    text[used] = 0;
}

/* Returns what is wrong with an entry, or NULL. */
static const char *add_period(struct sim_asked_pool *pool, const char *time, const char *count, bool has_heading)
{
    struct sim_capacity *period = &pool->capacity[pool->capacity_count];
    if (count == NULL || !dl_seconds_parse(time, &period->at) || !dl_count_parse(count, &period->share)) {
        return "expected a time and the number of accelerators from then on, such as \"2h 512\"";
    }
    if (fabs(period->share - round(period->share)) > 1e-6) {
        return "the number of accelerators must be an integer without separators";
    }
    if (has_heading && period->at > 0 && isdigit((unsigned char)time[strlen(time) - 1])) {
        return "the time needs a unit, as in 2h, and comes first; the heading is not read";
    }
    if (pool->capacity_count == 0 ? period->at != 0 : period->at <= period[-1].at) {
        return "times must start at 0 and increase";
    }
    return ++pool->capacity_count == SIM_PERIODS_MAX ? "too many entries; shorten the file to the lines before" : NULL;
}

enum dl_rc sim_question_read_capacity(struct sim_question *question, uint32_t index, const char *path,
                                      struct dl_err *err)
{
    struct sim_asked_pool *pool = &question->pools[index];
    size_t size = 0;
    DL_AUTO_FREE char *text = NULL;
    enum dl_rc rc = dl_file_read(path, FILE_BYTES_MAX, &text, &size, err);
    if (rc != DL_OK) {
        return rc;
    }
    free(pool->capacity);
    pool->capacity_count = 0;
    pool->capacity = calloc(SIM_PERIODS_MAX, sizeof *pool->capacity);
    if (pool->capacity == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for %s", path);
    }
    double most = 0;
    int number = 0;
    bool has_heading = false;
    normalize(text, size);
    char *rest = text;
    for (char *line; (line = strsep(&rest, "\n")) != NULL;) {
        number++;
        static const char between[] = " \t,;\"";
        char *saved = NULL, *time = strtok_r(line, between, &saved), *count = strtok_r(NULL, between, &saved);
        if (time == NULL || time[0] == '#') {
            continue;
        }
        if (pool->capacity_count == 0 && isalpha((unsigned char)time[0])) {
            has_heading = true;
            continue;
        }
        const char *more = strtok_r(NULL, between, &saved);
        const char *problem =
            more != NULL && more[0] != '#'
                ? "more than two columns; write a time and a number without separators, such as \"2h 1024\""
                : add_period(pool, time, count, has_heading);
        if (problem != NULL) {
            return dl_err_set(err, DL_EINVAL, "%s, line %d: %s", path, number, problem);
        }
        most = DL_MAX(most, pool->capacity[pool->capacity_count - 1].share);
    }
    if (most <= 0) {
        return dl_err_set(err, DL_EINVAL, "%s: at no time there is an accelerator", path);
    }
    for (uint32_t i = 0; i < pool->capacity_count; i++) {
        pool->capacity[i].share /= most;
    }
    pool->said[SIM_CHIPS] = most;
    return DL_OK;
}

/* --- plan files --------------------------------------------------------------------------------------------------- */

/* An option's name as a field: "site-link" is siteLink. */
static bool is_named(const char *key, const char *option)
{
    while (*key != 0 && *option != 0) {
        bool is_next = *option == '-';
        option += is_next ? 1 : 0;
        if (*key != (is_next ? (char)toupper((unsigned char)*option) : *option)) {
            return false;
        }
        key++;
        option++;
    }
    return *key == *option;
}

static enum dl_rc fail(const char *path, const struct dl_node *node, const char *what, struct dl_err *err)
{
    return dl_err_set(err, DL_EINVAL, "%s, line %u: %s: %s", path, node->line, node->key == NULL ? "" : node->key,
                      what);
}

/* Takes a number for one pool (`said`: the pool's) or for all. */
static enum dl_rc take_number(const struct dl_node *node, int fields, double *said, const char *path,
                              struct dl_err *err)
{
    for (int field = 0; field < fields; field++) {
        if (!is_named(node->key, sim_fields[field].name)) {
            continue;
        }
        bool is_fine = false, is_flag = sim_fields[field].unit == SIM_UNIT_FLAG;
        if (node->kind == DL_NODE_SCALAR && is_flag) {
            is_fine = strcmp(node->text, "true") == 0 || strcmp(node->text, "false") == 0;
            said[field] = node->text[0] == 't' ? 1 : 0;
        } else if (node->kind == DL_NODE_SCALAR) {
            is_fine = sim_fields[field].unit == SIM_UNIT_COUNT ? dl_count_parse(node->text, &said[field])
                                                               : dl_seconds_parse(node->text, &said[field]);
        }
        return is_fine ? DL_OK
                       : fail(path, node,
                              is_flag                                    ? "true or false"
                              : sim_fields[field].unit == SIM_UNIT_COUNT ? "a number such as 512, 7B or 2.5"
                                                                         : "a time such as 30s, 5min or 2y",
                              err);
    }
    return fail(path, node, "there is no such field; diloco sim --help names them, and pools, learners, job", err);
}

static enum dl_rc read_pool(struct sim_question *question, const struct dl_node *list, const char *path,
                            struct dl_err *err)
{
    if (question->pool_count == SIM_POOLS_MAX || list->kind != DL_NODE_MAP) {
        return dl_err_set(err, DL_EINVAL, "%s, line %u: pools: a list of at most %d, each with fields such as chips",
                          path, list->line, SIM_POOLS_MAX);
    }
    uint32_t index = question->pool_count++;
    struct sim_asked_pool *pool = &question->pools[index];
    snprintf(pool->name, sizeof pool->name, "pool %u", index + 1);
    enum dl_rc rc = DL_OK;
    for (const struct dl_node *node = list->first; node != NULL && rc == DL_OK; node = node->next) {
        if (strcmp(node->key, "name") == 0 && node->kind == DL_NODE_SCALAR) {
            snprintf(pool->name, sizeof pool->name, "%s", node->text);
        } else if (strcmp(node->key, "capacity") == 0 && node->kind == DL_NODE_SCALAR) {
            char file[PATH_BYTES_MAX];
            beside(path, node->text, file);
            rc = sim_question_read_capacity(question, index, file, err);
        } else {
            rc = take_number(node, SIM_POOL_FIELDS, pool->said, path, err);
        }
    }
    return rc;
}

static enum dl_rc read_learners(struct sim_question *question, const struct dl_node *node, const char *path,
                                struct dl_err *err)
{
    char text[SIM_COUNTS_MAX * 12] = "";
    size_t used = 0;
    const struct dl_node *item = node->kind == DL_NODE_LIST ? node->first : node;
    for (; item != NULL && item->kind == DL_NODE_SCALAR && used < sizeof text;
         item = node->kind == DL_NODE_LIST ? item->next : NULL) {
        used += (size_t)snprintf(text + used, sizeof text - used, "%s%s", used > 0 ? "," : "", item->text);
    }
    bool is_fine = used < sizeof text && (question->learner_count > 0 || sim_question_say_learners(question, text));
    return is_fine ? DL_OK : fail(path, node, "numbers of learners to compare, such as [2, 4, 8]", err);
}

static enum dl_rc read_job(struct sim_question *question, const char *path, struct dl_err *err)
{
    if (question->spec != NULL) {
        return dl_err_set(err, DL_EINVAL, "%s: another job was named before", path);
    }
    return dl_spec_load(path, &question->spec, NULL, err);
}

static enum dl_rc read_plan(struct sim_question *question, const struct dl_node *root, const char *path,
                            struct dl_err *err)
{
    double said[SIM_FIELDS];
    memcpy(said, question->said, sizeof said);
    enum dl_rc rc = DL_OK;
    for (const struct dl_node *node = root->first; node != NULL && rc == DL_OK; node = node->next) {
        if (strcmp(node->key, "pools") == 0 && node->kind == DL_NODE_LIST) {
            for (const struct dl_node *pool = node->first; pool != NULL && rc == DL_OK; pool = pool->next) {
                rc = read_pool(question, pool, path, err);
            }
        } else if (strcmp(node->key, "learners") == 0) {
            rc = read_learners(question, node, path, err);
        } else if (strcmp(node->key, "job") == 0 && node->kind == DL_NODE_SCALAR) {
            char job[PATH_BYTES_MAX];
            beside(path, node->text, job);
            rc = read_job(question, job, err);
        } else {
            rc = take_number(node, SIM_FIELDS, question->said, path, err);
        }
    }
    for (int field = 0; field < SIM_FIELDS; field++) { /* Options win. */
        question->said[field] = said[field] == said[field] ? said[field] : question->said[field];
    }
    return rc;
}

enum dl_rc sim_question_read(struct sim_question *question, const char *path, struct dl_err *err)
{
    size_t size = 0;
    DL_AUTO_FREE char *text = NULL;
    struct dl_node *root = NULL;
    enum dl_rc rc = dl_file_read(path, FILE_BYTES_MAX, &text, &size, err);
    if (rc == DL_OK) {
        rc = dl_yaml_parse_all(text, size, path, &root, err);
    }
    if (rc != DL_OK) {
        return rc == DL_ENOTFOUND ? read_job(question, path, err) : rc; /* "jobs.yaml:second" names one of several. */
    }
    if (root == NULL || root->kind != DL_NODE_MAP) {
        rc = dl_err_set(err, DL_EINVAL, "%s: a job's manifest, or a plan with fields such as chips: 4096", path);
    } else if (dl_node_get(root, "kind") == NULL) {
        rc = read_plan(question, root, path, err);
    } else {
        rc = read_job(question, path, err);
    }
    dl_node_free(root);
    return rc;
}
