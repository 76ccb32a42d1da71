/* Tests the fallback for each kernel feature that is newer than Linux 4.18 (common/os/compat.h). */
#include <fcntl.h>
#include <netinet/in.h>
#include <signal.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/wait.h>

#include "cli/process/sockets.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/os/compat.h"
#include "syncer/gateway/window.h"
#include "tests/unit/old_kernel.h"
#include "tests/unit/unit.h"
#include "worker/link/peers/spare.h"

enum { DESCRIPTORS = 300, FIRST_CLOSED = 12 };

/* With a full table, the list of descriptors in /proc cannot be opened either. */
static bool closes_descriptors(bool is_table_full)
{
    bool is_right = setrlimit(RLIMIT_NOFILE, &(struct rlimit){DESCRIPTORS, DESCRIPTORS}) == 0;
    while (open("/dev/null", O_RDONLY) >= 0) {
    }
    if (!is_table_full) {
        close(DESCRIPTORS / 2);
    }
    dl_close_from(FIRST_CLOSED);
    for (int fd = 0; fd < DESCRIPTORS; fd++) {
        is_right = is_right && (fcntl(fd, F_GETFD) >= 0) == (fd < FIRST_CLOSED);
    }
    return is_right;
}

static void test_descriptors_are_closed(void)
{
    CU_ASSERT_FATAL(become_old_kernel());
    CU_ASSERT(syscall(SYS_close_range, ~0U, ~0U, 0) < 0 && errno == ENOSYS);
    for (int is_table_full = 0; is_table_full < 2; is_table_full++) {
        int status = -1;
        pid_t child = fork();
        if (child == 0) {
            _exit(closes_descriptors(is_table_full) ? 0 : 1);
        }
        CU_ASSERT(waitpid(child, &status, 0) == child && status == 0);
    }
}

static void test_spare_memory_is_populated(void)
{
    struct dl_err err;
    uint8_t *data = NULL, resident[64];
    size_t bytes = sizeof resident * (size_t)getpagesize();
    CU_ASSERT_FATAL(become_old_kernel());
    CU_ASSERT_EQUAL_FATAL(wk_spare_map(bytes, &data, &err), DL_OK);
    CU_ASSERT(mincore(data, bytes, resident) == 0 && memchr(resident, 0, sizeof resident) == NULL);
    CU_ASSERT(madvise(data, bytes, MADV_POPULATE_WRITE) < 0 && errno == EINVAL);
    wk_spare_unmap(data, bytes);
}

static int receive_buffer(int fd)
{
    int bytes = 0;
    CU_ASSERT_EQUAL(getsockopt(fd, SOL_SOCKET, SO_RCVBUF, &bytes, &(socklen_t){sizeof bytes}), 0);
    return bytes;
}

static void test_the_gateways_window_grows(void)
{
    struct sy_window window;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    DL_AUTO_FD int listener = socket(AF_INET, SOCK_STREAM, 0);
    DL_AUTO_FD int fd = socket(AF_INET, SOCK_STREAM, 0);
    CU_ASSERT_FATAL(become_old_kernel());
    CU_ASSERT(bind(listener, (struct sockaddr *)&address, size) == 0 && listen(listener, 1) == 0);
    CU_ASSERT_EQUAL(getsockname(listener, (struct sockaddr *)&address, &size), 0);
    sy_window_init(&window, fd, 0);
    CU_ASSERT_EQUAL(connect(fd, (struct sockaddr *)&address, size), 0);
    int small = receive_buffer(fd);
    window.bytes = UINT64_C(1) << 40;
    sy_window_adjust(&window, fd, DL_NS_PER_SECOND);
    CU_ASSERT(window.is_large && receive_buffer(fd) > small);
}

static void test_cutting_a_connection_names_the_kernel(void)
{
    struct dl_err err = {.text = ""};
    uint32_t found;
    DL_AUTO_FD int fd = socket(AF_INET, SOCK_STREAM, 0);
    CU_ASSERT_FATAL(fd >= 0 && become_old_kernel());
    pid_t child = fork();
    CU_ASSERT_FATAL(child >= 0);
    if (child == 0) {
        _exit(pause());
    }
    CU_ASSERT_EQUAL(setpgid(child, child), 0);
    const struct op_socket_deed cut = {.cuts = true};
    CU_ASSERT_EQUAL(op_sockets_disturb(child, &(struct op_ports){0}, &cut, &found, NULL, &err), DL_EDENIED);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "Linux 5.6"));
    kill(child, SIGKILL);
    waitpid(child, NULL, 0);
}

static void test_standard_signals_have_names(void)
{
    for (int number = -1; number <= NSIG; number++) {
        CU_ASSERT_EQUAL(dl_signal_name(number) != NULL, number >= 1 && number <= 31);
    }
    CU_ASSERT_STRING_EQUAL(dl_signal_name(SIGTERM), "TERM");
}

UNIT_MAIN("old_kernel", {"descriptors are closed", test_descriptors_are_closed},
          {"spare memory is populated", test_spare_memory_is_populated},
          {"the gateway's window grows", test_the_gateways_window_grows},
          {"cutting a connection names the kernel", test_cutting_a_connection_names_the_kernel},
          {"standard signals have names", test_standard_signals_have_names})
