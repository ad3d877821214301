"""The problems that routes of keys have in common."""

from kvgossip.api.http.problem import Problem

OF_KEY = (
    Problem.BAD_KEY,
    Problem.NOT_READY,
    Problem.INCOMPLETE,
    Problem.BAD_PRECONDITION,
    Problem.PRECONDITION_FAILED,
    Problem.BAD_TOKEN,
    Problem.BAD_PARAMETER,
    Problem.BEHIND,
)
OF_WATCH = (Problem.BAD_PARAMETER, Problem.BAD_TOKEN, Problem.TOO_MANY_WATCHES)
OF_READ = (*OF_KEY, Problem.NOT_FOUND, Problem.ROW_UNREADABLE, Problem.STALE, *OF_WATCH)
OF_BODY = (Problem.REQUEST_TIMEOUT, Problem.UNKNOWN_EXPECTATION, Problem.CONTENT_ENCODING)
OF_WRITE = (
    *OF_KEY,
    Problem.BAD_CONTEXT,
    Problem.STAMPS_EXHAUSTED,
    Problem.OVERLOADED,
    Problem.READ_ONLY,
    Problem.DISK_FAILED,
    Problem.DISK_FULL,
    Problem.OUTCOME_UNKNOWN,
    Problem.ROW_UNREADABLE,
)
OF_MV_WRITE = (*OF_WRITE, Problem.TOO_MANY_SIBLINGS, Problem.ENTRY_TOO_LARGE)
OF_PUT = (*OF_BODY, Problem.BAD_PARAMETER, Problem.BAD_TTL, Problem.VALUE_TOO_LARGE, Problem.BAD_CONTENT_TYPE)
OF_LIST = (
    Problem.BAD_PARAMETER,
    Problem.BAD_CURSOR,
    Problem.INCOMPLETE,
    Problem.NOT_READY,
    Problem.ROW_UNREADABLE,
    Problem.STALE,
    Problem.BEHIND,
    *OF_WATCH,
)
OF_CHANGE = (*OF_WRITE, Problem.NOT_A_NUMBER, Problem.OUT_OF_RANGE, Problem.KEY_REUSED, Problem.OLD_MEMBER)
