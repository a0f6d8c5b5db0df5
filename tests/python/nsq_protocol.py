"""Tests the NSQ protocol end to end. The cases are in nsq_tests/; further arguments go to pytest, such as `-k channels`."""

from protocols.runner import main

if __name__ == "__main__":
    main("nsq_tests", __doc__, reference="nsqd")
