"""The tests. Under pytest, a failed ``assert`` shows its values in every module of this package.

Only this file is imported too early for that. PYTEST_DONT_REWRITE keeps pytest from warning about it.
"""

import sys

if "pytest" in sys.modules:  # some helpers also run as programs, in environments without pytest
    sys.modules["pytest"].register_assert_rewrite(__name__)
