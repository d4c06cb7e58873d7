"""The part of BuildKit's API that buildx, Compose and Docker's client use."""
