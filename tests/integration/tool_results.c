/* Runs the syncer's store of results, its snapshots, rollbacks and exports in virtual time, for lib/results_world.py.
 *
 * Each line of the input is "NOW COMMAND A B SIZE" with tabs, and SIZE bytes follow it. The answer is the line
 * "CODE SIZE" and so many bytes. */
#include <string.h>

#include "common/mem.h"
#include "syncer/artifacts/copies.h"
#include "syncer/artifacts/store.h"
#include "syncer/export/artifacts.h"

static struct sy_folder store = {.lock = -1};

static void get_argument(void *query, const char *key, char *out, int size)
{
    char pattern[32];
    snprintf(pattern, sizeof pattern, "&%s", key);
    const char *found = strstr(query, pattern), *value = found != NULL ? found + strlen(pattern) : "";
    snprintf(out, (size_t)size, "%.*s", (int)strcspn(value, "&"), value);
}

static enum dl_rc call(int64_t now_ns, const char *verb, char *query, char *body, size_t size, FILE *out,
                       struct dl_err *err)
{
    struct sy_artifact_request request;
    struct dl_buf response;
    dl_buf_init(&response, SY_ARTIFACT_INDEX_MAX);
    enum dl_rc rc = sy_artifact_request_parse(verb, get_argument, query, &request, err);
    request.now_ns = now_ns;
    request.reserve = strstr(query, "&full=1") != NULL ? UINT64_MAX : 0;
    request.body = body;
    request.body_size = size;
    rc = rc == DL_OK ? sy_artifacts_execute(&store, &request, &response, err) : rc;
    if (rc == DL_OK && response.size > 0) {
        fwrite(response.data, 1, response.size, out);
    }
    dl_buf_release(&response);
    return rc;
}

static enum dl_rc run(char **words, char *body, size_t size, FILE *out, struct dl_err *err)
{
    int64_t now_ns = strtoll(words[0], NULL, 10);
    const char *command = words[1], *first = words[2], *second = words[3];
    if (strcmp(command, "start") == 0) {
        sy_folder_release(&store);
        sy_artifacts_start(&store, first, now_ns);
        return DL_OK;
    }
    if (strcmp(command, "export") == 0) {
        sy_export_artifacts(first, second, 1, out);
        return DL_OK;
    }
    if (strcmp(command, "snapshot") == 0) {
        return sy_artifacts_snapshot(first, second, &(struct sy_snapshot_of_artifacts){.saves_index = true}, now_ns,
                                     err);
    }
    if (strcmp(command, "merge") == 0) {
        return sy_artifacts_merge(first, second, now_ns, err);
    }
    if (strcmp(command, "rollback") == 0) {
        const struct sy_results_rollback rollback = {
            .checkpoint_ns = strtoll(second, NULL, 10), .now_ns = now_ns, .checkpoint = "1.1", .warnings = out};
        return sy_artifacts_roll_back(first, &rollback, err);
    }
    return call(now_ns, first, words[3], body, size, out, err);
}

int main(void)
{
    static char line[3 * PATH_MAX];
    while (fgets(line, sizeof line, stdin) != NULL) {
        char *rest = line, *words[5];
        for (size_t i = 0; i < DL_COUNT_OF(words); i++) {
            if ((words[i] = strsep(&rest, "\t")) == NULL) {
                return EXIT_FAILURE;
            }
        }
        size_t size = strtoull(words[4], NULL, 10), answer_size = 0;
        DL_AUTO_FREE char *body = malloc(size + 1), *answer = NULL;
        FILE *out = body != NULL && fread(body, 1, size, stdin) == size ? open_memstream(&answer, &answer_size) : NULL;
        if (out == NULL) {
            return EXIT_FAILURE;
        }
        struct dl_err err;
        enum dl_rc rc = run(words, body, size, out, &err);
        fputs(rc != DL_OK ? err.text : "", out);
        fclose(out);
        printf("%d %zu\n", rc, answer_size);
        fwrite(answer, 1, answer_size, stdout);
        fflush(stdout);
    }
    sy_folder_release(&store);
    return EXIT_SUCCESS;
}
