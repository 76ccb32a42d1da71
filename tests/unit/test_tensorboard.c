/* Tests files for TensorBoard (cli/view/tensorboard.h) against the bytes that its own writer makes. */
#include <math.h>
#include <stdlib.h>
#include <unistd.h>

#include "cli/view/tensorboard.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "tests/unit/unit.h"

#define WALL_NS INT64_C(1500000000)

/* Made by tensorboard.summary.writer.record_writer: the file's version, then a training loss of 0.5 at step 300. */
static const uint8_t expected[] = {
    0x18, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0xa3, 0x7f, 0x4b, 0x22, 0x09, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
    0xf8, 0x3f, 0x1a, 0x0d, 0x62, 0x72, 0x61, 0x69, 0x6e, 0x2e, 0x45, 0x76, 0x65, 0x6e, 0x74, 0x3a, 0x32, 0x2a, 0x28,
    0x64, 0x6c, 0x24, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x42, 0x2b, 0x80, 0x4d, 0x09, 0x00, 0x00, 0x00, 0x00,
    0x00, 0x00, 0xf8, 0x3f, 0x10, 0xac, 0x02, 0x2a, 0x16, 0x0a, 0x14, 0x0a, 0x0d, 0x6c, 0x6f, 0x73, 0x73, 0x2f, 0x74,
    0x72, 0x61, 0x69, 0x6e, 0x69, 0x6e, 0x67, 0x15, 0x00, 0x00, 0x00, 0x3f, 0x80, 0x16, 0x8c, 0x1e};

static void test_bytes_are_those_of_tensorboard(void)
{
    char folder[] = "/tmp/diloco-unit-XXXXXX", path[128];
    CU_ASSERT_PTR_NOT_NULL_FATAL(mkdtemp(folder));
    snprintf(path, sizeof path, "%s/events.out.tfevents.0000000001.diloco", folder);
    struct op_tensorboard board = {0};
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(op_tensorboard_open(&board, folder, WALL_NS, &err), DL_OK);
    const struct op_scalar scalars[] = {{"loss/validation", NAN}, {"loss/training", 0.5}};
    CU_ASSERT_EQUAL(op_tensorboard_add(&board, WALL_NS, 300, scalars, 2, &err), DL_OK);
    CU_ASSERT_EQUAL(op_tensorboard_add(&board, WALL_NS, 301, scalars, 1, &err), DL_OK); /* Nothing is known. */
    op_tensorboard_close(&board);
    DL_AUTO_FREE char *content = NULL;
    size_t size = 0;
    CU_ASSERT_EQUAL_FATAL(dl_file_read(path, 4096, &content, &size, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(size, sizeof expected);
    CU_ASSERT_EQUAL(memcmp(content, expected, size), 0);
    unlink(path);
    rmdir(folder);
}

static void test_a_folder_that_cannot_be_is_named(void)
{
    struct op_tensorboard board = {0};
    struct dl_err err;
    CU_ASSERT_EQUAL(op_tensorboard_open(&board, "/dev/null/board", WALL_NS, &err), DL_EIO);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "/dev/null/board"));
    const struct op_scalar scalar = {"loss", 1};
    CU_ASSERT_EQUAL(op_tensorboard_add(&board, WALL_NS, 1, &scalar, 1, &err), DL_OK);
}

UNIT_MAIN("tensorboard", {"bytes are those of TensorBoard", test_bytes_are_those_of_tensorboard},
          {"a folder that cannot be is named", test_a_folder_that_cannot_be_is_named})
