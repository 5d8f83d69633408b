"""The parts from which `generated_scripts` builds scripts that use an executor.

In a part, `_N` becomes a suffix of its own, `NUM` a random number, `INNER` the function of an
earlier part, and `@DECORATOR` some random decorators. A part may define `f_N`, a function of an
integer whose result does not depend on earlier calls.
"""

from typing import NamedTuple


class Part(NamedTuple):
    """Definitions of a script, and what the script does with them."""

    source: str
    values: tuple[str, ...] = ()
    """Expressions whose values travel to a worker and back."""
    setup: str = ""
    """A statement for the initializer."""
    steps: tuple[str, ...] = ()
    """Statements that run in this order while the pool is open."""
    after: str = "None"
    """An expression that shows the caller's own state at the end."""


PARTS = {
    "initialized global": Part(
        """
PART_N, LOG_N = [NUM], []
def load_N():
    global PART_N
    PART_N = [NUM, NUM]
class Step_N:
    def run(self):
        LOG_N.append(1)
        self.total = sum(PART_N)
        return self
@DECORATOR
def f_N(x): return Step_N().run().total + INNER(x)
""",
        ("Step_N()", "Step_N", "Step_N.run"),
        "load_N()",
        ("call(Step_N().run)",),
        "Step_N().run(), LOG_N",
    ),
    "initialized class": Part(
        """
class Model_N:
    weights = NUM
    table = {}
    @classmethod
    def load(cls):
        cls.weights = NUM
        cls.table["k"] = cls.extra = NUM
    @staticmethod
    @DECORATOR
    def apply(x): return Model_N.weights + len(Model_N.table) + INNER(x)
    def describe(self): return self.weights, self.table, getattr(self, "extra", None)
def f_N(x): return Model_N.apply(x)
""",
        ("Model_N()", "Model_N.load"),
        "Model_N.load()",
        ("call(Model_N().describe)", "call(Model_N.describe, put(Model_N()))"),
        "Model_N().describe()",
    ),
    "initialized function": Part(
        """
def pair_N():
    held = NUM
    def write(value):
        nonlocal held
        held = value
    def read(): return held
    return write, read
write_N, read_N = pair_N()
UNSET_N = object()
def f_N(x, seen=[], mark=UNSET_N): return read_N() + f_N.bias + len(seen) + (mark is UNSET_N)
f_N.bias = NUM
""",
        setup="write_N(NUM); f_N.bias = NUM; f_N.__defaults__[0].append(UNSET_N)",
        after="f_N(0)",
    ),
    "state of calls": Part(
        """
COUNT_N = NUM
def counter_N():
    count = NUM
    def bump():
        nonlocal count
        count += 1
        return count
    return bump, lambda: count
bump_N, peek_N = counter_N()
class Tally_N:
    made = 0
    def __init__(self): type(self).made += 1
def count_N():
    global COUNT_N
    COUNT_N += 1
    count_N.calls += 1
    return COUNT_N, count_N.calls, bump_N(), Tally_N(), Tally_N.made
count_N.calls = 0
def look_N(): return peek_N(), COUNT_N, Tally_N.made
""",
        steps=("call(count_N)", "call(count_N)", "call(look_N)", "call(count_N)"),
        after="look_N(), count_N.calls",
    ),
    "changes by the caller": Part(
        """
SCALE_N, ITEMS_N = NUM, [NUM]
class Scaled_N:
    offset = NUM
    def get(self): return SCALE_N * sum(ITEMS_N) + self.offset
def get_N(x): return x.get()
""",
        steps=(
            "early_N = put(Scaled_N()); late_N = put([Scaled_N()])",
            "call(get_N, early_N)",
            "change('SCALE_N = NUM; Scaled_N.offset = NUM; ITEMS_N.append(NUM)')",
            "call(get_N, early_N)",
            "call(first, Scaled_N().get, late_N)",
            "call(get_N, Scaled_N())",
        ),
        after="Scaled_N().get()",
    ),
    "redefinition": Part(
        """
class Cell_N:
    def get(self): return NUM
def make_N(): return Cell_N(), Cell_N().get(), helper_N()
def helper_N(): return NUM
""",
        steps=(
            "call(make_N)",
            "change('class Cell_N:\\n  def get(self): return -NUM\\ndef helper_N(): return -NUM')",
            "call(make_N)",
        ),
    ),
    "dataclass": Part(
        """
@dataclasses.dataclass(frozen=FLAG, slots=FLAG, order=FLAG, kw_only=FLAG)
class Point_N:
    x: int
    tags: tuple = dataclasses.field(default_factory=tuple)
    unit: typing.ClassVar[int] = NUM
    def moved(self): return dataclasses.replace(self, x=self.x + ORIGIN_N.x + self.unit)
ORIGIN_N = Point_N(x=NUM)
@DECORATOR
def f_N(x):
    required = [each.default is dataclasses.MISSING for each in dataclasses.fields(Point_N)]
    return dataclasses.asdict(Point_N(x=INNER(x)).moved())["x"] + sum(required)
""",
        ("Point_N(x=NUM)", "Point_N(x=1).moved()"),
        steps=("call(setattr, Point_N(x=1), 'other', 2)",),
    ),
    "named tuples": Part(
        """
Pair_N = collections.namedtuple("Pair_N", "a b", defaults=[NUM])
class Row_N(typing.NamedTuple):
    key: int
    pair: Pair_N = Pair_N(NUM)
    def total(self): return self.key + sum(self.pair) + ZERO_N.key
ZERO_N = Row_N(NUM)
class Options_N(typing.TypedDict, total=False):
    size: int
def f_N(x): return Row_N(**Options_N(key=x))._replace(key=INNER(x)).total()
""",
        ("Pair_N(NUM)", "Row_N(NUM)", "Options_N"),
    ),
    "enums": Part(
        """
class Planet_N(enum.Enum):
    EARTH = (NUM, 2)
    MARS = (NUM, 3)
    HOME = EARTH
    def __init__(self, mass, radius): self.mass, self.radius = mass, radius
    @property
    def weight(self): return self.mass * self.radius + (self is Planet_N.HOME)
class Coded_N(MIXIN, enum.Enum):
    def __new__(cls, code, label):
        member = MIXIN.__new__(cls, code)
        member._value_, member.label = MIXIN(code), label
        return member
    A = (1, "a")
    B = (2, "b")
class Mode_N(enum.FLAGS):
    R = enum.auto()
    W = enum.auto()
    X = enum.auto()
BY_MODE_N = {Mode_N.R | Mode_N.W: NUM, Coded_N.A: NUM}
@DECORATOR
def f_N(x):
    found = BY_MODE_N[~Mode_N.X] + BY_MODE_N[Coded_N(MIXIN(1))] + len(Coded_N["B"].label)
    return found + sum(each.weight for each in Planet_N) + len(Planet_N.__members__) + INNER(x)
""",
        ("Planet_N.HOME", "Coded_N.B", "Mode_N.R | Mode_N.X", "Mode_N(0)", "{Planet_N.MARS: 1}"),
        steps=("call(operator.or_, Mode_N.W, Mode_N.X)", "call(Coded_N, 7)"),
    ),
    "abstract classes": Part(
        """
T_N = typing.TypeVar("T_N")
class Shape_N(abc.ABC, typing.Generic[T_N]):
    @abc.abstractmethod
    def area(self): return NUM
class Square_N(Shape_N[int]):
    def area(self): return super().area() + NUM
@Shape_N.register
class Virtual_N: pass
@typing.runtime_checkable
class HasArea_N(typing.Protocol):
    def area(self): ...
def f_N(x):
    kinds = [isinstance(a, b) for a in (Square_N(), Virtual_N()) for b in (Shape_N, HasArea_N)]
    return Square_N().area() + sum(kinds) + INNER(x)
""",
        ("Square_N()", "Virtual_N()"),
        steps=("call(Shape_N)",),
        after="Shape_N.__subclasses__()",
    ),
    "metaclass and hooks": Part(
        """
NAMES_N = []
class Meta_N(type):
    def __new__(meta, name, bases, body, **options):
        NAMES_N.append(body["kind"])
        return super().__new__(meta, name, bases, body, **options)
    def __len__(cls): return len(cls.plugins)
class Base_N(metaclass=Meta_N):
    kind = "base"
    plugins = []
    def __init_subclass__(cls, *, rank):
        cls.rank = rank
        cls.plugins.append(cls)
class One_N(Base_N, rank=NUM):
    kind = "one"
class Two_N(One_N, rank=NUM):
    kind = "two"
def f_N(x): return len(NAMES_N) + len(Base_N) + sum(each.rank for each in Two_N.plugins) + x
""",
        ("One_N()", "Two_N", "Meta_N"),
        after="NAMES_N, Base_N.plugins",
    ),
    "nested classes and descriptors": Part(
        """
MOD_N = NUM
class Field_N:
    def __set_name__(self, owner, name): self.name = name
    def __get__(self, instance, owner): return len(self.name)
class Outer_N:
    size = Field_N()
    class Key:
        __slots__ = ("a", "__b")
        def __init__(self, a): self.a = self.__b = a
        def __hash__(self): return 1 % MOD_N
        def __eq__(self, other): return self.a == other.a
        def __repr__(self): return f"Key({self.a}, {self.__b}, {self in KEYS_N})"
    @functools.cached_property
    def heavy(self): return INNER(self.size)
    @functools.lru_cache(2)
    def twice(self, x): return 2 * x
KEYS_N = {Outer_N.Key(1)}
def f_N(x): return pickle.loads(pickle.dumps(Outer_N())).heavy + Outer_N().twice(x)
""",
        ("Outer_N()", "Outer_N.Key(1)", "Outer_N.Key"),
    ),
    "reducers": Part(
        """
Id_N = typing.NewType("Id_N", int)
class Hops_N:
    def __init__(self, count): self.count = Id_N(count)
copyreg.pickle(Hops_N, lambda hops: (Hops_N, (hops.count + NUM,)))
def hops_N(): return Hops_N(NUM)
""",
        steps=("show(pool.submit(hops_N).result().count)",),
    ),
    "functools": Part(
        """
@functools.cache
def fib_N(n): return n if n < 2 else fib_N(n - 1) + fib_N(n - 2)
def hits_N(n): return fib_N(n), tuple(fib_N.cache_info())
@functools.singledispatch
def size_N(value): return NUM
@size_N.register
def _(value: int): return INNER(value)
class Sizer_N:
    @functools.singledispatchmethod
    def of(self, value): return NUM
    @of.register
    def _(self, value: str): return len(value)
def f_N(x): return size_N(x) + size_N("") + size_N(1.5) + Sizer_N().of(x) + Sizer_N().of("ab")
""",
        ("fib_N", "size_N", "functools.partial(size_N, 1)"),
        "size_N.register(float, int)",
        ("call(hits_N, 9)", "call(fib_N, 11)", "call(hits_N, 12)"),
        "tuple(fib_N.cache_info()), size_N(1.5)",
    ),
    "exceptions": Part(
        """
class Refused_N(ERROR):
    limit = NUM
    def __init__(self, code):
        super().__init__(code)
        self.code = code
def fail_N(x):
    error = Refused_N(INNER(x))
    error.add_note("NUM")
    raise error
def fail_all_N(): raise ExceptionGroup("all", [Refused_N(1), OSError(2, "gone", "file")])
""",
        ("Refused_N(NUM)",),
        "Refused_N.limit = NUM",
        ("call(fail_N, NUM)", "call(fail_all_N)"),
        "Refused_N.limit",
    ),
}
"""The parts, by their subjects."""

PRELUDE = '''
import abc, collections, copyreg, dataclasses, enum, functools, operator, pickle, types, typing

def wrapping(function):
    @functools.wraps(function)
    def wrapper(x): return function(x) + 1
    return wrapper

def adding(amount):
    return lambda function: functools.wraps(function)(lambda x: function(x) + amount)

def memoized(function):
    known = {}
    @functools.wraps(function)
    def wrapper(x):
        if x not in known: known[x] = function(x)
        return known[x]
    return wrapper

def is_own(value):
    """Return whether a class or function is the one that its module has under its name."""
    found = __import__("sys").modules[value.__module__]
    for name in value.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is value

def text(value):
    """Describe a value without addresses."""
    kind = type(value)
    if kind in (list, tuple, dict):
        return f"{kind.__name__}({', '.join(map(text, value.items() if kind is dict else value))})"
    if kind is types.MethodType:
        return text((value.__func__.__qualname__, value.__self__))
    if kind is functools.partial:
        return text((value.func, value.args))
    if callable(value):
        return value.__qualname__
    if isinstance(value, enum.Enum):
        return f"{value!r} {value is kind(value.value)}"
    if isinstance(value, BaseException):
        return f"{value!r} {value} {text(vars(value))} {text(getattr(value, 'exceptions', 0))}"
    if kind.__repr__ is object.__repr__:
        return f"{kind.__qualname__} {text(vars(value))}"
    return repr(value)

def owned(value):
    """Return whether each definition in a value is the caller's own."""
    if type(value) in (list, tuple, dict):
        return all(map(owned, value))
    if value is None or type(value) is types.MethodType: return True
    return is_own(value if hasattr(value, "__qualname__") else type(value))

def show(value): print(text(value), owned(value))
def echo(value): return value, text(value)
def first(function, _): return function()
def put(value): return pool.put(value) if hasattr(pool, "put") else value

def call(function, *arguments):
    future = pool.submit(function, *arguments)
    show(future.result() if future.exception() is None else future.exception())

def run(source): exec(source, vars(__import__("__main__")))

def change(source):
    """Change the script. A forked worker must be told, while a call on the mesh sees the change."""
    run(source)
    if not hasattr(pool, "put"): pool.submit(run, source).result()
'''
"""The start of every script."""
