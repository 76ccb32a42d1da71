/* Runs `diloco-worker data` on a copy of the manifest and reads its answer. */
#include "cli/run_folder/data_check.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "common/data_identity.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/text/record.h"

#define ANSWER_BYTES_MAX 8192

/* The manifest as the processes of a run get it, with absolute data paths, in a file without a name: a place to write
 * to may be what is missing. Returns its descriptor. */
static enum dl_rc write_manifest(const struct dl_spec *spec, int *out, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    enum dl_rc rc = dl_spec_to_json(spec, &text, err);
    if (rc != DL_OK) {
        return rc;
    }
    int fd = memfd_create("diloco-job", MFD_CLOEXEC);
    size_t size = strlen(text);
    if (fd < 0 || write(fd, text, size) != (ssize_t)size || lseek(fd, 0, SEEK_SET) != 0) {
        rc = dl_err_errno(err, DL_EIO, errno, "checking the data: hand the job to a worker");
        if (fd >= 0) {
            close(fd);
        }
        return rc;
    }
    *out = fd;
    return DL_OK;
}

/* Runs the worker, which reads the manifest from its standard input; its answer, zero-terminated, goes to `answer`. */
static enum dl_rc ask(const char *worker, int manifest, char answer[ANSWER_BYTES_MAX], struct dl_err *err)
{
    const char *argv[] = {worker, "data", "--job", "-", NULL};
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0) {
        return dl_err_errno(err, DL_EIO, errno, "checking the data: make a pipe");
    }
    pid_t pid = fork();
    if (pid == 0) {
        dup2(manifest, STDIN_FILENO);
        dup2(ends[1], STDOUT_FILENO);
        execv(worker, (char *const *)argv);
        _exit(127);
    }
    close(ends[1]);
    ssize_t used = dl_read_all(ends[0], answer, ANSWER_BYTES_MAX - 1, DL_FILE_HERE);
    answer[DL_MAX(used, 0)] = 0;
    close(ends[0]);
    int status = 0;
    while (pid > 0 && waitpid(pid, &status, 0) < 0 && errno == EINTR) {
    }
    return pid > 0 && used > 0
               ? DL_OK
               : dl_err_set(err, DL_EIO, "checking the data: %s ended without an answer (status %d)", worker, status);
}

/* clang-format off */
#define DL_RECORD struct op_data
static const struct dl_record_field data_record = DL_TABLE(
    DL_VALUE("kind", kind), DL_VALUE("files", files), DL_VALUE("validationFiles", validation_files),
    DL_VALUE("tokens", tokens), DL_VALUE("trainingSequences", training_sequences),
    DL_VALUE("validationSequences", validation_sequences), DL_VALUE("identity", identity),
    DL_VALUE("weightFiles", weight_files));
#undef DL_RECORD
/* clang-format on */

static enum dl_rc take(const char *text, struct op_data *out, struct dl_err *err)
{
    DL_AUTO_JSON cJSON *answer = NULL;
    if (dl_json_parse(text, strlen(text), &answer, err) != DL_OK) {
        return dl_err_set(err, DL_EINVAL, "checking the data: the worker's answer is damaged");
    }
    const char *problem = dl_json_text(answer, "error", "");
    dl_record_parse(&data_record, answer, out);
    return problem[0] == 0 ? DL_OK : dl_err_set(err, DL_EINVAL, "%s", problem);
}

enum dl_rc op_data_check(const char *worker, const struct dl_spec *spec, struct op_data *out, struct dl_err *err)
{
    char answer[ANSWER_BYTES_MAX];
    DL_AUTO_FD int manifest = -1;
    enum dl_rc rc = write_manifest(spec, &manifest, err);
    rc = rc == DL_OK ? ask(worker, manifest, answer, err) : rc;
    return rc == DL_OK ? take(answer, out, err) : rc;
}

enum dl_rc op_data_compare(const char *kept, const char *now, struct dl_err *err)
{
    char differences[256];
    uint32_t before = (uint32_t)dl_data_identity_number(kept, "revision", 10),
             revision = (uint32_t)dl_data_identity_number(now, "revision", 10);
    if (revision > before || !dl_data_identity_differs(kept, now, differences, sizeof differences)) {
        return DL_OK;
    }
    return dl_err_set(
        err, DL_EINVAL,
        "the data are not those that the run was trained on: %s. Put them back; or, to go on with these, set "
        "spec.training.data.revision to %u: what nobody has trained on then comes first if files were only appended, "
        "else all "
        "of them from the beginning",
        differences, before + 1);
}
