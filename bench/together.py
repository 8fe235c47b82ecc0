#!/usr/bin/env python3
"""Compares builds of Jindou by running them at the same time on the same CPU.

    bench/together.py --load 100x10 --load day before/jindou target/release/jindou

Whatever slows the machine slows all of them alike, so a difference of two hundredths shows where turns would need an hour.
Prints how many times the CPU of the first each other takes. Rates and latencies mean nothing here: see turns.py.
"""
import argparse
import contextlib
import sys
from concurrent.futures import ThreadPoolExecutor

import display
import launch
import turns


def measure(programs: list[str], load: turns.Load) -> list[float]:
    """CPU time of each program for an operation, µs. The first one's `bench` puts the load on all."""
    # Each looks for free ports when those before it have theirs.
    starts = (load.prepare(launch.Server([program])) for program in programs)
    with contextlib.ExitStack() as servers, ThreadPoolExecutor(len(programs)) as threads:
        serving = [servers.enter_context(launch.serving(start)) for start in starts]
        for program, running in zip(programs, serving, strict=True):
            if failures := turns.preload(programs[0], running, load):
                sys.exit(f"{program}, {load.words}: {failures}")
        runs = [threads.submit(turns.put_on, programs[0], running, load.words) for running in serving]
        figures = [run.result() for run in runs]
    for program, each in zip(programs, figures, strict=True):
        if each["failures"]:
            sys.exit(f"{program}, {load.words}: {each['failures']}")
    return [each["server_us"] for each in figures]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("first", metavar="PROGRAM")
    parser.add_argument("others", nargs="+", metavar="OTHER")
    parser.add_argument("--load", action="append", choices=turns.LOADS, required=True, help="may be given again")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    programs = [launch.found(program) for program in [options.first, *options.others]]
    for name in options.load:
        rounds = [measure(programs, turns.LOADS[name]) for _ in range(options.rounds)]
        for place, other in enumerate(options.others, 1):
            ratios = display.spread([each[place] / each[0] for each in rounds])
            print(f"{name}: {other} takes {ratios} × the CPU of {options.first}", flush=True)


if __name__ == "__main__":
    main()
