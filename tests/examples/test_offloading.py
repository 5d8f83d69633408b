"""The offloading environment follows Gymnasium's rules and its arithmetic, and can be learned.

Simulated times may exceed the formulas of the manual by 0.1 s, which covers headers and round
trips.
"""

import pytest
from gymnasium.utils.env_checker import check_env

from sim.examples.offloading import OffloadingEnv, train_and_compare

pytestmark = pytest.mark.long


def test_the_environment_passes_the_checker_of_gymnasium() -> None:
    with OffloadingEnv() as env:
        check_env(env, skip_render_check=True)


@pytest.mark.parametrize(("action", "speed", "s_per_mb"), [(0, 1, 0), (1, 2, 1), (2, 4, 4)])
def test_a_task_takes_its_transfer_and_its_work(action: int, speed: int, s_per_mb: int) -> None:
    with OffloadingEnv(busy_share=0) as env:
        seen, _ = env.reset(seed=1)
        for _ in range(3):
            by_hand_s = seen[0] / speed + seen[1] * s_per_mb
            seen, reward, *_ = env.step(action)
            assert by_hand_s - 1e-6 <= -reward <= by_hand_s + 0.1


@pytest.mark.extended
def test_the_trained_policy_beats_a_random_one_in_new_episodes() -> None:
    mean_s = train_and_compare()
    assert mean_s["trained"] < 0.75 * mean_s["random"]
