"""Fault scenarios that test users' handlers and resources, published as ``fencepost.testing``. Each scenario is called
a *cell*, and together they form the *fault matrix*.
"""
