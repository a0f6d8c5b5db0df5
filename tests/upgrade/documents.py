"""Compares the JSON that a release returned with that of a later build."""


def assert_contains(actual, expected, where):
    """Compares JSON values. Objects may have gained fields."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key, value in expected.items():
            assert key in actual, f"{where}: {key} is missing"
            assert_contains(actual[key], value, f"{where}.{key}")
    elif isinstance(expected, list) and isinstance(actual, list) and len(actual) == len(expected):
        for index, value in enumerate(expected):
            assert_contains(actual[index], value, f"{where}[{index}]")
    else:
        assert actual == expected, f"{where}: expected {expected!r}, got {actual!r}"
