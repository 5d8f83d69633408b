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


def tokens_text(metrics: Mapping[str, float]) -> str:
    """Describe the rate and the energy of a run's tokens, or return "" if it has had none."""
    rate = metrics.get("fleet_tokens_per_s", nan)
    if not rate > 0:
        return ""
    joules = metrics.get("joules_per_token", nan)
    return f"{rate:,.1f} tokens/s" + (f" at {joules:.3g} J/token" if joules > 0 else "")


def _tokens(outcome: Outcome) -> int:
    return sum(each.tokens or 0 for each in outcome.requests)
