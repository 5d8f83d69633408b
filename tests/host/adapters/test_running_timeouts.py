"""The timeout that leaves out pauses of its process."""

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from meshd.host.adapters.timeouts import move_on_after_running


@pytest.mark.parametrize("pause_s", [0, 1_000])
def test_it_expires_after_its_time_without_the_pause(pause_s: int) -> None:
    clock = MockClock()

    async def main() -> None:
        with move_on_after_running(300) as scope:
            await wait_all_tasks_blocked()
            clock.jump(pause_s)
            clock.autojump_threshold = 0
            await trio.sleep_forever()
        assert scope.cancelled_caught
        assert trio.current_time() == pytest.approx(pause_s + 300)

    trio.run(main, clock=clock)


async def test_an_error_of_the_block_is_raised_as_it_is() -> None:
    with pytest.raises(KeyError), move_on_after_running(300):
        raise KeyError
