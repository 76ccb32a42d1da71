/* Runs a command without the system calls that came after Linux 4.18: old_kernel PROGRAM ARGUMENTS... */
#include <stdio.h>
#include <unistd.h>

#include "tests/unit/old_kernel.h"

int main(int argc, char **argv)
{
    if (argc > 1 && become_old_kernel()) {
        execvp(argv[1], argv + 1);
    }
    perror("old_kernel PROGRAM");
    return 127;
}
