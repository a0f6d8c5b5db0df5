"""Makes the assertions in the state modules show their values."""

import pytest

pytest.register_assert_rewrite("upgrade.state")
