"""Recognizes a global that its module fills on first use, such as a connection.

This matters only for a value that cannot be sent. A worker then fills the variable itself, and any
other such variable raises an error when it is used.
"""

import ast
import re
import warnings
from contextlib import suppress


def is_cache(source: bytes, name: str) -> bool:
    """Return whether a function of a module fills a variable when it finds something missing.

    A variable that any function with arguments assigns is no cache, since a worker would not know
    the arguments. The entries of a dictionary have theirs as keys.
    """
    word = rf"(?<![\w.]){re.escape(name)}\b"
    is_filled = False
    for function in _functions(source):
        text = ast.unparse(function)
        if re.search(rf"global .*{word}", text) and ast.unparse(function.args):
            return False
        test = re.search(rf"(?:if |try:\n).*{word}|{word}\.get\(", text)
        is_assigned = test and re.search(rf"{word}(?:\[.*\])? = ", text[test.end() :])
        is_filled |= bool(is_assigned or re.search(rf"{word}\.setdefault\(", text))
    return is_filled


def _functions(source: bytes) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
    with suppress(SyntaxError, ValueError), warnings.catch_warnings(action="ignore"):
        nodes = ast.walk(ast.parse(source))
        return [each for each in nodes if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)]
    return []
