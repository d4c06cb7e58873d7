"""Runs compiled seccomp filters as the kernel does."""

import operator
import struct

TESTS = {0x15: operator.eq, 0x25: operator.gt, 0x35: operator.ge, 0x45: operator.and_}


def instructions(program):
    """Take a filter apart."""
    return list(struct.iter_unpack("=HBBI", program))


def answer(program, words):
    """Return what a filter says to `struct seccomp_data`, which is given in words of 32 bits."""
    place = value = 0
    while True:
        code, if_true, if_false, constant = program[place]
        place += 1
        match code:
            case 0x06:
                return constant
            case 0x20:
                value = words[constant // 4]
            case 0x54:
                value &= constant
            case 0x05:
                place += constant
            case _:
                place += if_true if TESTS[code](value, constant) else if_false
