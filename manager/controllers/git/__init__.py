"""The leader's loops for stacks that follow git, and for services that poll a tag."""
