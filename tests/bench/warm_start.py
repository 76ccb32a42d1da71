"""Starts Python programs by forking a server that has imported PyTorch, so that many restarts fit on a few cores.

    warm_start.py SOCKET SECONDS ARGUMENT...

This client stands in for the program under any supervisor. It sleeps for SECONDS in place of the imports, passes on
its environment, output and SIGTERM, and exits as the program does. Killing it kills the program."""
import atexit
import ctypes
import fcntl
import gc
import json
import os
import signal
import socket
import sys
import time

PR_SET_PDEATHSIG = 1


def die_with_parent():
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def command(path, seconds, *arguments):
    """The stand-in takes the system's Python, because conda's 3.12 has no os.pidfd_open."""
    return ["/usr/bin/python3", "-IS", os.path.abspath(__file__), *map(str, (path, seconds, *arguments))]


def serve(path, main):
    """Forks the server, which calls `main(arguments)` in a new process per client. Call before starting threads."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(str(path))
        listener.listen(128)
        if os.fork():
            return
        die_with_parent()
        atexit._clear()  # These belong to the parent.
        gc.collect()  # Otherwise a full collection may be due in every child.
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        while True:
            with listener.accept()[0] as client:
                if os.fork() == 0:
                    listener.close()
                    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                    run(client, main)


def run(client, main):
    code = 1
    try:
        request, outputs, _, _ = socket.recv_fds(client, 1 << 17, 2)
        arguments, environment = json.loads(request)
        for number, output in enumerate(outputs, 1):
            os.dup2(output, number)
        os.environ.clear()
        os.environ.update(environment)
        # The client sends nothing more, so the next event on its socket is its death.
        fcntl.fcntl(client, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(client, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(client, fcntl.F_SETFL, os.O_ASYNC)
        client.send(b"%d" % os.getpid())
        main(arguments)
        code = 0
    except SystemExit as error:
        code = error.code if isinstance(error.code, int) else int(error.code is not None)
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        try:
            atexit._run_exitfuncs()
            sys.stdout.flush()
            client.send(b"%d" % code)
        finally:
            os._exit(code)


def stand_in(path, seconds, *arguments):
    die_with_parent()
    time.sleep(float(seconds))
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
        server.connect(path)
        socket.send_fds(server, [json.dumps([arguments, dict(os.environ)]).encode()], [1, 2])
        program = os.pidfd_open(int(server.recv(16)))
        signal.signal(signal.SIGTERM, lambda number, _: signal.pidfd_send_signal(program, number))
        if code := server.recv(16):
            os._exit(int(code))
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    stand_in(*sys.argv[1:])
