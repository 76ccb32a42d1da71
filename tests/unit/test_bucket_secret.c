/* Tests that rclone gets the current content of a mounted Secret, and reads that race with a writer. A script stands
 * in. */
#include <sys/stat.h>

#include "common/bucket/bucket.h"
#include "common/bucket/secret.h"
#include "common/clock.h"
#include "common/os/folder.h"
#include "syncer/backup/writer.h"
#include "tests/unit/unit.h"

static char folder[PATH_MAX];

static void write_file(const char *name, const char *text)
{
    char path[PATH_MAX];
    FILE *file = fopen(dl_path_join(folder, name, path), "we");
    CU_ASSERT_FATAL(file != NULL && fputs(text, file) >= 0 && fclose(file) == 0 && chmod(path, 0700) == 0);
}

static bool rclone_sees(const char *expected)
{
    struct dl_bucket bucket;
    struct dl_err err;
    struct dl_buf out;
    dl_buf_init(&out, 1024);
    bool is_same = dl_bucket_init(&bucket, "s3://runs", "http://127.0.0.1:1", &err) == DL_OK &&
                   dl_bucket_list(&bucket, "x", &out, &err) == DL_OK && strcmp(out.data, expected) == 0;
    dl_buf_release(&out);
    return is_same;
}

static void test_rotated_keys_reach_the_next_transfer(void)
{
    char path[PATH_MAX];
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary(P_tmpdir, folder, &err), DL_OK);
    write_file("rclone", "#!/bin/sh\necho \"$AWS_ACCESS_KEY_ID $RCLONE_S3_REGION $RCLONE_RETRIES\"\n");
    setenv("PATH", folder, 1);
    setenv("AWS_ACCESS_KEY_ID", "first", 1);
    setenv("AWS_REGION", "north", 1);
    setenv(DL_ENV_BUCKET_SECRET, dl_path_join(folder, "secret", path), 1);
    CU_ASSERT(rclone_sees("first north 2\n"));

    CU_ASSERT_FATAL(mkdir(path, 0700) == 0 && mkdir(dl_path_join(folder, "secret/..1", path), 0700) == 0);
    CU_ASSERT_EQUAL_FATAL(symlink("..1", dl_path_join(folder, "secret/..data", path)), 0);
    write_file("secret/..1/AWS_ACCESS_KEY_ID", "second");
    write_file("secret/..1/AWS_REGION", "south");
    write_file("secret/..1/RCLONE_RETRIES", "9");
    CU_ASSERT(rclone_sees("second south 9\n"));
    setenv(DL_ENV_BUCKET_OVERRIDES, "AWS,AWS_REGION", 1);
    CU_ASSERT(rclone_sees("second north 9\n"));
    dl_folder_remove(folder);
}

static void test_a_file_that_appears_while_it_is_read(void)
{
    struct dl_bucket bucket;
    struct dl_err err;
    struct dl_buf out;
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary(P_tmpdir, folder, &err), DL_OK);
    write_file("rclone", "#!/bin/sh\n[ -e \"$0.ran\" ] && echo lease && exit\n: > \"$0.ran\"\n"
                         "echo part; echo 'readdirent writer.json: not a directory' >&2\nexit 1\n");
    setenv("PATH", folder, 1);
    unsetenv(DL_ENV_BUCKET_SECRET);
    dl_buf_init(&out, 1024);
    CU_ASSERT_EQUAL_FATAL(dl_bucket_init(&bucket, "s3://runs", "http://127.0.0.1:1", &err), DL_OK);
    CU_ASSERT(dl_bucket_read(&bucket, "writer.json", &out, &err) == DL_OK && strcmp(out.data, "lease\n") == 0);
    dl_buf_release(&out);
    dl_folder_remove(folder);
}

static void write_lease(const char *name, int64_t written_ns)
{
    char text[256];
    snprintf(text, sizeof text,
             "{\"job\":\"3\",\"opening\":\"4\",\"writtenNs\":\"%lld\",\"termNs\":\"600000000000\"}\n",
             (long long)written_ns);
    write_file(name, text);
}

/* The Nth read gets the file rclone.N, or nothing. */
static void test_a_torn_read_frees_no_lease(void)
{
    struct dl_bucket bucket;
    struct sy_writer writer;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary(P_tmpdir, folder, &err), DL_OK);
    write_file("rclone", "#!/bin/sh\nread n < \"$0.n\"\necho $((n + 1)) > \"$0.n\"\n"
                         "[ -e \"$0.$n\" ] && read -r line < \"$0.$n\" && echo \"$line\"\nexit 0\n");
    write_file("rclone.n", "1\n");
    write_file("rclone.1", "{\"job\":\n");
    write_lease("rclone.2", dl_wall_ns());
    write_lease("rclone.5", dl_wall_ns() + 1);
    setenv("PATH", folder, 1);
    unsetenv(DL_ENV_BUCKET_SECRET);
    CU_ASSERT_EQUAL_FATAL(dl_bucket_init(&bucket, "s3://runs", "http://127.0.0.1:1", &err), DL_OK);
    sy_writer_init(&writer, &bucket, 45, 0, folder, "secret");
    CU_ASSERT_EQUAL(sy_writer_look(&writer, &err), DL_AGAIN);
    CU_ASSERT_EQUAL(sy_writer_look(&writer, &err), DL_AGAIN);
    CU_ASSERT_EQUAL(sy_writer_look(&writer, &err), DL_ECONFLICT);
    CU_ASSERT_EQUAL(sy_writer_look(&writer, &err), DL_ECONFLICT);
    dl_folder_remove(folder);
}

UNIT_MAIN("bucket_secret", {"a file that appears while it is read", test_a_file_that_appears_while_it_is_read},
          {"a torn read frees no lease", test_a_torn_read_frees_no_lease},
          {"rotated keys reach the next transfer", test_rotated_keys_reach_the_next_transfer})
