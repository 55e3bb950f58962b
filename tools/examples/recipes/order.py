"""`python order.py ID QUANTITY` sends one request to `desk.py`, and prints the reply."""

import sys
from contextlib import closing

from caller import Caller

with closing(Caller(timeout=5)) as caller:
    print(caller.request(sys.argv[1], sys.argv[2].encode()).decode())
