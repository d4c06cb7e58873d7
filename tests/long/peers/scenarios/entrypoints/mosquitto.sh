#!/bin/busybox sh
# Behaves like the entrypoint of the official image `eclipse-mosquitto`. The server changes its user.
chown -R mosquitto:mosquitto /mosquitto || true
exec mosquitto -c /mosquitto/config/mosquitto.conf
