"""Hysteresis for the policies `fitted` and `nearest`, so that an update moves few laser links.

Greedy matching is chaotic: one different choice changes the choices of all its neighbours. Two
things keep it steady when the sky changes. Ties are broken by hashes of the satellites' names,
which do not shift when another satellite comes or goes (`identities_of`). And the pairs that a
version of the sky has carried over are preferred for a limited time (`KeptPairs`).
"""

import hashlib
from dataclasses import dataclass
from functools import lru_cache
from itertools import chain

import numpy as np

from meshd.orbits.contacts.intervals import is_member
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.trajectory import IntArray
from meshd.orbits.kernels.matching import match, parts
from meshd.orbits.kernels.pair_ranking import KeyArray, hashes
from meshd.orbits.sky.sky import Sky


def hashes_names(sky: Sky, policy: LinkPolicy) -> bool:
    """Return whether satellites are hashed by name, as in a catalogue from sky rules 4 on."""
    return policy.rules >= 4 and sky.has_own_satellites


def identities_of(sky: Sky, policy: LinkPolicy) -> IntArray:
    """Return the number by which each satellite is hashed: that of its name, or else its index."""
    if not hashes_names(sky, policy):
        return np.arange(sky.n_satellites)
    return _name_hashes(tuple(sky.names[: sky.n_satellites]))


@lru_cache(4)
def _name_hashes(names: tuple[str, ...]) -> IntArray:
    texts = (name.encode(errors="surrogatepass") for name in names)
    digests = b"".join(hashlib.sha256(text).digest()[:8] for text in texts)
    return np.array(np.frombuffer(digests, "<u8") >> np.uint64(1), np.int64)


def pair_hashes(identities: IntArray, i: IntArray, j: IntArray) -> KeyArray:
    """Return a 64-bit hash of each pair of satellites (i, j), which is the same for (j, i)."""
    one = identities[i]
    other = identities[j]
    return np.asarray(hashes(np.minimum(one, other), np.maximum(one, other)))


@dataclass(frozen=True, slots=True)
class KeptPairs:
    """The laser pairs that versions of the sky have carried over, as columns, newest first."""

    pair: IntArray
    """The key `a * n + b` of each pair, for n satellites."""
    since: IntArray
    """The instant at which the version that lists the pair took effect."""

    @classmethod
    def of(cls, sky: Sky) -> KeptPairs:
        """Return the kept pairs of a sky."""
        a, b, since = np.fromiter(chain.from_iterable(sky.kept_pairs), np.int64).reshape(-1, 3).T
        order = np.argsort(-since, kind="stable")
        return cls((a * sky.n_satellites + b)[order], since[order])


def terminals_used(pairs: IntArray, n: int) -> IntArray:
    """Return the number of pairs, given as keys `a * n + b`, that each of n satellites is in."""
    return np.bincount(pairs // n, minlength=n) + np.bincount(pairs % n, minlength=n)


def take_in_order(pairs: IntArray, free: IntArray) -> IntArray:
    """Greedily select from distinct pairs, best first, within each satellite's `free` terminals."""
    n = free.size
    return np.asarray(pairs[match(pairs // n, pairs % n, free.astype(np.int8)) != 0])


def keep_connected(
    kept: IntArray, fresh: IntArray, free: IntArray, first: IntArray, linked: IntArray
) -> IntArray:
    """Select as many kept pairs as leave the satellites as well connected as a fresh selection.

    Kept pairs can use up all terminals, which would leave out a newly launched satellite. As in
    Boruvka's algorithm, each round gives the separate components one fresh pair each, which
    displaces kept ones if it must. The fresh pairs fit together, so the rounds come to an end.

    Args:
        kept: The pairs to keep, best first. All pairs are keys `a * n + b`, for n satellites.
        fresh: The pairs that the policy would select if none were kept.
        free: The number of terminals that each satellite has for this selection.
        first: The fresh pairs that are selected in any case.
        linked: The pairs on the other terminals, which also connect satellites.
    """
    n = free.size
    while True:
        rest = kept[~is_member(kept, np.sort(first))]
        chosen = take_in_order(np.concatenate([first, rest]), free)
        links = np.concatenate([chosen, linked])
        component = parts(links // n, links % n, n)
        joining = fresh[component[fresh // n] != component[fresh % n]]
        if not joining.size:
            return chosen
        is_full = (terminals_used(chosen, n) >= free).astype(np.int64)
        joining = joining[np.argsort(is_full[joining // n] + is_full[joining % n], kind="stable")]
        later = np.maximum(component[joining // n], component[joining % n])
        first = np.concatenate([first, joining[np.unique(later, return_index=True)[1]]])
