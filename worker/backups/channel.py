"""The former path of `proto.channel.sockets`."""

from proto.channel.sockets import MESSAGE_BYTES_MAX, SILENCE_SECONDS_MAX, Channel

__all__ = ["MESSAGE_BYTES_MAX", "SILENCE_SECONDS_MAX", "Channel"]
