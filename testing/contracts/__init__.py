"""Fault scenarios that test users' handlers and resources. Users import them from ``fencepost.testing``. Each scenario
is called a *cell*, and together they form the *fault matrix*.
"""
