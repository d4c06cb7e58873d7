"""What clients and daemons agree on about backups."""

from __future__ import annotations

import struct

BACKUP_KEY_HEADER = "Swarm-Backup-Key"
"""The HTTP header with the key of a backup's body, in hexadecimal."""

BACKUP_KEY_BYTES = 32
NONCE_BYTES = 12

FRAME_LENGTH = struct.Struct(">Q")
"""What precedes each frame of a backup with images. The first frame is the encrypted state."""

BACKUP_BYTES_MAX = 2_000 * 1024 * 1024
"""The largest backup, since it is encrypted as one message. 100,000 tasks take 27 MB."""
