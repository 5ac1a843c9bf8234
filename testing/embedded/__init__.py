"""Test tools for programs that embed a node. ``fencepost.testing`` exports them."""
