"""The rate at which a whole fleet has delivered tokens, and the energy that each has cost."""

from collections.abc import Mapping
from math import nan

from protocols.types import SECOND
from sim.outcomes.outcome import Outcome


def fleet_tokens_per_s(outcome: Outcome) -> float:
    """Return the tokens of all answers per second, from the first request to the last answer."""
    requests = [each for each in outcome.requests if each.tokens is not None]
    first = min((each.sent_at for each in requests), default=0)
    last = max((each.ended_at or outcome.finish for each in requests), default=0)
    return _tokens(outcome) * SECOND / (last - first) if last > first else nan


def joules_per_token(outcome: Outcome) -> float:
    """Return the energy of all computing for each token, or NaN without tokens or spacecraft."""
    return outcome.counters.get("energy_wh", nan) * 3_600 / (_tokens(outcome) or nan)


def token_figures(metrics: Mapping[str, float]) -> tuple[float | None, float | None]:
    """Return a run's tokens per second and joules per token, each None if it has none."""
    rate, joules = (metrics.get(name, nan) for name in ("fleet_tokens_per_s", "joules_per_token"))
    return rate if rate > 0 else None, joules if joules > 0 else None


def tokens_text(rate: float | None, joules: float | None) -> str:
    """Describe the `token_figures` of a run, or return "" if it has had no tokens."""
    energy = f" at {joules:.3g} J/token" if joules else ""
    return f"{rate:,.1f} tokens/s{energy}" if rate else ""


def _tokens(outcome: Outcome) -> int:
    return sum(each.tokens or 0 for each in outcome.requests)
