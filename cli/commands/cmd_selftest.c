/* diloco selftest: hands over to the Python package, which runs the test (_selftest, or _jax/selftest.py). */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cli/commands/cli.h"
#include "cli/run_folder/preflight.h"
#include "common/mem.h"

#define PYTHON_VARIABLE "DILOCO_PYTHON" /* The wheel's launcher sets it to its own interpreter. */

static const char help[] =
    "usage: diloco selftest [options]\n"
    "\n"
    "Check the PyTorch exchange on this machine's accelerators, in a few minutes. Runs two small jobs on loopback,\n"
    "compares codecs, orthogonalization, weights and optimizer state with known values, and measures the stall.\n"
    "\n"
    "  --jax            check JAX's devices instead, against the library and without a job (default without PyTorch)\n"
    "  --device TYPE    cuda, xpu, tpu, cpu, ... (default: the framework's accelerator, or cpu if there is none)\n"
    "  --nproc N        ranks that share the model with FSDP2 (default: one per device; 2 on cpu)\n"
    "  --parameters M   model size in millions (default: 64; 4 on cpu and with --jax)\n"
    "\n"
    "Uses the Python that installed this command, or else python3; " PYTHON_VARIABLE " selects another one.\n"
    "Exit status: 0 correct, even if slow; 1 failed; 2 invalid arguments.\n";

static const char script[] = "import sys\n"
                             "from importlib.util import find_spec\n"
                             "sys.path = [folder for folder in sys.path if folder]\n"
                             "try:\n"
                             "    if '--jax' in sys.argv or not find_spec('torch') and find_spec('jax'):\n"
                             "        from diloco._jax.selftest import main\n"
                             "    else:\n"
                             "        from diloco._selftest import main\n"
                             "except ImportError as error:\n"
                             "    sys.exit(f'diloco selftest: {sys.executable} needs PyTorch or JAX, and diloco '\n"
                             "             f'({error}): install them, or set " PYTHON_VARIABLE "')\n"
                             "sys.exit(main(sys.argv[1:]))\n";

int op_cmd_selftest(int argc, char **argv)
{
    for (int i = 1; i < argc; i++) {
        if (strcmp(argv[i], "--help") == 0 || strcmp(argv[i], "-h") == 0) {
            fputs(help, stdout);
            return DL_EXIT_OK;
        }
    }
    struct dl_err err;
    char syncer[OP_PATH_MAX];
    if (op_program_find("diloco-syncer", syncer, &err) != DL_OK) {
        return op_cli_fail("selftest", &err);
    }
    const char *python = getenv(PYTHON_VARIABLE);
    const char *first[] = {python != NULL && python[0] != 0 ? python : "python3", "-c", script, syncer};
    DL_AUTO_FREE const char **words = calloc(DL_COUNT_OF(first) + (size_t)argc, sizeof *words);
    if (words != NULL) {
        memcpy(words, first, sizeof first);
        memcpy(words + DL_COUNT_OF(first), argv + 1, (size_t)(argc - 1) * sizeof *words);
        execvp(words[0], (char *const *)words);
    }
    dl_err_errno(&err, DL_EIO, errno, "start %s (" PYTHON_VARIABLE " selects another Python)", first[0]);
    return op_cli_fail("selftest", &err);
}
