"""Networks of the drivers macvlan and ipvlan."""
