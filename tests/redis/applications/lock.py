"""The check of tests/redis/locks.py, without killing nodes. Arguments: one of its programs, the ports."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))
import locks  # noqa: E402

ports = [int(port) for port in sys.argv[2:]]
library = locks.Library(Path(sys.argv[1]), ports)
library.progress(0, ports, "with all nodes up")
try:
    library.check()
except SystemExit as wrong:
    raise AssertionError(wrong) from None
