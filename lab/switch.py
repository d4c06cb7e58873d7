"""The switch that connects hosts: a bridge in a network namespace of its own.

The namespace also stands for the network outside: its address is the hosts' gateway, and a program
in it acts as a client on another machine. If two hosts are cut off from each other, the bridge
drops the frames between them. As with a broken cable, neither host gets an error: a TCP connection
between them just gets no more packets.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path

from lab.processes import ProcessRef, command_name, run, spawn, wait_for
from proto.errors import RuntimeFailedError

CLIENT_ADDRESS = "10.77.0.254"
PREFIX_BITS = 24
_NAME_LENGTH_MAX = 15  # the kernel's limit for the name of a link (IFNAMSIZ)


def hardware_address(address: str) -> str:
    """Return the hardware address that belongs to an IPv4 address on the switch.

    It has to stay the same. Otherwise, others reach the owner again only after they have given up
    the address they know, about 8 s later. A bridge without an address of its own takes that of one
    of its links, and another one when a host comes or goes.
    """
    return "02:4c" + "".join(f":{int(part):02x}" for part in address.split("."))


def ipv6_address(address: str) -> str:
    """Return the IPv6 address that goes with an IPv4 address. Only VM labs use IPv6."""
    return f"fd77::{address.rpartition('.')[2]}"


# By default, some kernels pass the traffic of a bridge through iptables as well. The script turns
# this off in the namespace, so that no such rule disturbs the hosts.
_SETUP = f"""
set -e
ip -batch - <<END
link set lo up
link add switch type bridge stp_state 0 forward_delay 0 mcast_snooping 0
link set switch address {hardware_address(CLIENT_ADDRESS)}
addr add {CLIENT_ADDRESS}/{PREFIX_BITS} dev switch
link set switch up
END
for file in iptables ip6tables arptables; do
  file=/proc/sys/net/bridge/bridge-nf-call-$file
  if [ -e $file ]; then echo 0 > $file; fi
done
nft -f - <<END
table bridge swarm_lab {{
  set sw_cuts {{ type ifname . ifname; }}
  chain sw_forward {{
    type filter hook forward priority 0; policy accept;
    iifname . oifname @sw_cuts drop
  }}
}}
END
exec sleep infinity
"""


class Switch:
    """A bridge in a network namespace, which exists as long as a sleeping process in it.

    Args:
        holder: the sleeping process, if the switch exists already.
        mark: a text in the environment of that process, by which it can be found later.
        dies_with_us: whether the switch ends with this program.
    """

    def __init__(
        self, holder: ProcessRef | None = None, *, mark: str = "", dies_with_us: bool = True
    ) -> None:
        self.holder = holder
        self._mark = mark
        self._dies_with_us = dies_with_us
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, log: Path) -> None:
        """Make the namespace and the bridge. Errors are written to the file `log`."""
        with log.open("ab") as output:
            process = spawn(
                ["unshare", "--net", "sh", "-c", _SETUP],
                mark=self._mark,
                dies_with_us=self._dies_with_us,
                output=output,
            )
        self._process = process

        def is_ready() -> bool:
            if process.poll() is not None:
                said = log.read_text(errors="replace").strip()
                raise RuntimeFailedError(f"cannot create the switch: {said[-1000:]}")
            return command_name(process.pid) == "sleep"

        wait_for(is_ready, "timed out creating the switch")
        self.holder = ProcessRef.of(process.pid)

    def stop(self) -> None:
        """End the process that holds the namespace, and so remove the bridge."""
        if self.holder is not None:
            holder = self.holder
            holder.kill()
            wait_for(lambda: not holder.is_alive, "the switch did not stop")
        elif self._process is not None:
            self._process.kill()
        if self._process is not None:
            self._process.wait()
        self.holder = self._process = None

    @property
    def pid(self) -> int:
        """The ID of the process that holds the namespace."""
        assert self.holder is not None, "the switch is there"
        return self.holder.pid

    def enter(self, command: Sequence[str]) -> list[str]:
        """Return the command line that runs `command` in the switch's network."""
        return ["nsenter", "-t", str(self.pid), "-n", "--", *command]

    def _ip(self, *lines: str) -> None:
        run(self.enter(["ip", "-batch", "-"]), "\n".join(lines) + "\n")

    def attach(self, name: str, init_pid: int, address: str) -> None:
        """Connect a host to the switch by a link, which is called `eth0` in the host."""
        self.detach(name)
        port, hardware = name[:_NAME_LENGTH_MAX], hardware_address(address)
        self._ip(
            f"link add {port} type veth peer name eth0 address {hardware} netns {init_pid}",
            f"link set {port} master switch up",
        )
        run(
            ["nsenter", "-t", str(init_pid), "-n", "ip", "-batch", "-"],
            "link set lo up\n"
            f"addr add {address}/{PREFIX_BITS} dev eth0\n"
            "link set eth0 up\n"
            f"route add default via {CLIENT_ADDRESS}\n",
        )

    def attach_tap(self, name: str) -> None:
        """Add a tap device with a host's name to the switch, for its VM to open."""
        self.detach(name)
        self._ip(f"tuntap add dev {name} mode tap", f"link set dev {name} master switch up")

    def add_ipv6(self) -> None:
        """Give the switch its IPv6 address, unless this machine's kernel has no IPv6."""
        if Path(f"/proc/{self.pid}/net/if_inet6").exists():
            run(self.enter(["sh", "-c", "echo 0 >/proc/sys/net/ipv6/conf/switch/disable_ipv6"]))
            self._ip(f"addr add {ipv6_address(CLIENT_ADDRESS)}/64 dev switch nodad")

    def detach(self, name: str) -> None:
        """Remove a host's link, if it has one."""
        port = name[:_NAME_LENGTH_MAX]
        if port not in self.ports():
            return
        try:
            self._ip(f"link del {port}")
        except RuntimeFailedError:
            # The kernel removes the link of a host that has ended, too, perhaps at this moment.
            if port in self.ports():
                raise

    def ports(self) -> set[str]:
        """Return the names of the links in the switch's namespace."""
        lines = Path(f"/proc/{self.pid}/net/dev").read_text().splitlines()
        return {line.split(":")[0].strip() for line in lines if ":" in line}

    def cuts(self) -> set[tuple[str, str]]:
        """Return the pairs of hosts that are cut off from each other, each pair in both orders."""
        listed = run(self.enter(["nft", "-j", "list", "set", "bridge", "swarm_lab", "sw_cuts"]))
        for item in json.loads(listed)["nftables"]:
            if "set" in item:
                elements = item["set"].get("elem", [])
                return {(element["concat"][0], element["concat"][1]) for element in elements}
        raise RuntimeFailedError("the switch's nftables table of cuts is missing")

    def cut(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Cut off the two hosts of each pair from each other. Earlier cuts stay."""
        self._change("add", _both_ways(pairs))

    def heal(self, pairs: Iterable[tuple[str, str]] | None = None) -> None:
        """Undo the cuts of these pairs; None: all cuts."""
        cuts = self.cuts()
        self._change("delete", cuts if pairs is None else cuts & _both_ways(pairs))

    def _change(self, verb: str, pairs: Iterable[tuple[str, str]]) -> None:
        elements = ", ".join(f'"{one}" . "{other}"' for one, other in sorted(pairs))
        if elements:
            run(self.enter(["nft", f"{verb} element bridge swarm_lab sw_cuts {{ {elements} }}"]))


def _both_ways(pairs: Iterable[tuple[str, str]]) -> set[tuple[str, str]]:
    return {way for one, other in pairs for way in ((one, other), (other, one))}
