"""The whole table of idioms under DDP and in a job (integration/lib/idioms.py): test_idioms.py --build DIR [IDIOM]."""
import functools
import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "integration"))
from lib import idioms
from lib.ensemble import main
from lib.framework_idioms import FRAMEWORKS
from lib.loader_idioms import LOADERS, SCHEDULES


def case(check, name, idiom):
    test = functools.partial(check, name=name, idiom=idiom)
    test.__name__ = f"test_{name}"
    return test


if __name__ == "__main__":
    main([*(case(idioms.check_row, *row) for row in (idioms.PLAIN | LOADERS | FRAMEWORKS).items()),
          *(case(idioms.check_silence, *row) for row in SCHEDULES.items())])
