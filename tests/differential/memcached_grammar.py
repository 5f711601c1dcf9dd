"""Generates random memcached requests on a few keys. Requests are Latin-1 strings."""

import base64
import re
import struct
import time

FAMILIES = ("text", "meta", "recache", "binary")
HEADER = ">BBHBBHIIQ"
NOOP = 0x0A
# memcached pads a counter that gets shorter, so those that are read back keep their length.
COUNTER = 500_000
INVALID = (
    *(
        "",
        "bogus",
        "GET a",
        "get",
        "gat",
        "gat x a",
        "set a",
        "set a 0 0",
        "set a 0 0 -1",
        "incr a",
    ),
    *(
        "incr a x",
        "incr a -1",
        "touch a",
        "touch a x",
        "delete",
        "delete a 5",
        "flush_all x",
        "mg",
    ),
    *(
        "mg a v v",
        "mg a !",
        "mg a Tx",
        "mg ! b",
        "ms a",
        "ms a x",
        "ms a 1 MX\r\nv",
        "ma a Dx",
    ),
    *("get " + "k" * 251, "mg " + "k" * 251, "set a 0 0 1\r\nlong", "verbosity"),
)


def packet(opcode, key="", extras=b"", value="", cas=0, opaque=0):
    length = len(extras) + len(key) + len(value)
    header = struct.pack(
        HEADER, 0x80, opcode, len(key), len(extras), 0, 0, length, opaque, cas
    )
    return (header + extras).decode("latin1") + key + value


class Generator:
    """`cas_of` returns a key's CAS value on the server that the requests are for."""

    def __init__(self, rng, prefix, cas_of):
        self.rng, self.cas_of = rng, cas_of
        self.keys = [f"{prefix}:{it}" for it in "abc\xe9"] + [prefix.ljust(180, "k")]
        # This counter wraps and reaches zero. Only arithmetic reads it.
        self.edge = f"{prefix}:edge"

    def pick(self, *choices):
        return self.rng.choice(choices)

    def some(self, *flags):
        return "".join(
            f" {it}" for it in self.rng.sample(flags, self.rng.randint(0, len(flags)))
        )

    def value(self):
        if self.rng.random() < 0.01:
            return "v" * 20_000
        return self.pick(
            "", "x", "a\r\nEND\r\nb", "\xff\0", "w" * 1500, *[str(COUNTER)] * 3
        )

    def fragment(self):
        return self.pick("", "x", "y\r\nz")

    def ttl(self):
        return self.pick(0, 0, 1000, 5000, 2_592_000, int(time.time()) + 9000)

    def flags(self):
        return self.pick(0, 1, 77, 123, 65_536, 2**32 - 1)

    def cas(self, key):
        return self.cas_of(key) + self.pick(0, 0, 10**9)

    def text(self):
        key, end = (
            self.pick(*self.keys),
            self.pick("\r\n", "\r\n", "\n", " \r\n", " noreply\r\n"),
        )
        ttl = self.pick(*[self.ttl()] * 8, -1, 2_592_001)
        match self.pick(
            *["store", "get"] * 3, "count", "edge", "touch", "delete", "invalid"
        ):
            case "store":
                name = self.pick(
                    "set", "set", "add", "replace", "append", "prepend", "cas"
                )
                value = self.fragment() if name.endswith("pend") else self.value()
                cas = f" {self.cas(key)}" if name == "cas" else ""
                return f"{name} {key} {self.flags()} {ttl} {len(value)}{cas}{end}{value}\r\n"
            case "get":
                name = self.pick("get", "gets", "get ", f"gat {ttl}", f"gats {ttl}")
                keys = self.rng.choices(self.keys, k=self.pick(1, 1, 2, 6))
                return f"{name} {' '.join(keys)}{end}"
            case "count":
                return f"{self.pick('incr', 'decr')} {key} {self.pick(0, 1, 99)}{end}"
            case "edge":
                name, delta = (
                    self.pick("incr", "decr"),
                    self.pick(1, 2**63, 2**64 - 1, 2**64),
                )
                return f"add {self.edge} 0 0 1\r\n7\r\n{name} {self.edge} {delta}{end}"
            case "touch":
                return f"touch {key} {ttl}{end}mg {key} t\r\n"
            case "delete":
                return f"delete {key}{self.pick('', ' 0')}{end}"
        return self.pick(*INVALID) + "\r\n"

    def meta(self):
        key, common = self.pick(*self.keys), ("k", "q", "Oabc", "Lhint")
        name = self.pick("mg", "mg", "mg", "ms", "ms", "ms", "md", "ma", "text")
        flags = self.some(f"T{self.ttl()}")
        if name != "mg" and self.rng.random() < 0.2:
            flags += f" C{self.cas(key)}"
        if self.rng.random() < 0.2:
            # memcached returns a key in the encoding with which it was stored.
            key, common = base64.b64encode(f"\0 {key}".encode()).decode(), common[1:]
            flags = re.sub(r" C\d+", "", flags) + " b"
        match name:
            case "mg":
                return f"mg {key}{flags}{self.some(*common, *'cfstuv')}\r\n"
            case "ms":
                mode = self.pick("", "", " MS", " ME", " MR", " MA", " MP")
                value = self.fragment() if mode in (" MA", " MP") else self.value()
                flags += mode + self.some(*common, "c", f"F{self.flags()}")
                return f"ms {key} {len(value)}{flags}\r\n{value}\r\n"
            case "md":
                return f"md {key}{flags}{self.some(*common)}\r\n"
            case "ma":
                if " T" in flags:
                    # memcached may ignore T while a reply has the value, so await earlier replies.
                    self.cas_of(self.edge)
                flags = self.some(f"N{self.ttl()} J{COUNTER}") + flags
                return f"ma {key}{flags}{self.some(*common, *'ctv', 'D9', 'M' + self.pick(*'ID+-'))}\r\n"
        return self.text()

    def recache(self):
        key = self.pick(*self.keys)
        match self.pick("mg", "mg", "mg", "ms", "invalidate", "outdated", "vivify"):
            case "mg":
                return f"mg {key} v t{self.pick('', ' R500', ' R3000')}\r\n"
            case "ms":
                return f"ms {key} 3 T{self.ttl()}\r\nnew\r\n"
            case "invalidate":
                return f"md {key} I{self.some(f'T{self.ttl()}')}\r\n"
            case "outdated":
                return (
                    f"ms {key} 3 I C{self.cas_of(key) + self.pick(-1, 0, 1)}\r\nold\r\n"
                )
        return (
            f"md {key}\r\n" + f"mg {key} N100 v s t c\r\n" * 2 + f"ms {key} 1\r\nv\r\n"
        )

    def binary(self):
        key, extras, value = self.pick(*self.keys), b"", ""
        kind = self.pick(
            *["get", "store"] * 3, "touch", "append", "delete", "count", "unknown"
        )
        cas = self.cas(key) if self.rng.random() < 0.2 else 0
        match kind:
            case "get":
                opcode = self.pick(0x00, 0x09, 0x0C, 0x0D)
            case "touch":
                opcode = self.pick(0x1C, 0x1D, 0x1E, 0x23, 0x24)
                extras = struct.pack(">I", self.pick(self.ttl(), self.ttl(), 2_592_001))
            case "store":
                opcode, value = (
                    self.pick(0x01, 0x02, 0x03, 0x11, 0x12, 0x13),
                    self.value(),
                )
                extras = struct.pack(">II", self.flags(), self.ttl())
            case "append":
                opcode, value = self.pick(0x0E, 0x0F, 0x19, 0x1A), self.fragment()
            case "delete":
                opcode = self.pick(0x04, 0x14)
            case "count":
                opcode = self.pick(0x05, 0x06, 0x15, 0x16)
                extras = struct.pack(
                    ">QQI", 9, COUNTER, self.pick(self.ttl(), 0xFFFFFFFF)
                )
            case _:
                opcode, key = self.pick(NOOP, 0x50), ""
        return packet(opcode, key, extras, value, cas, self.rng.randrange(2**31))
