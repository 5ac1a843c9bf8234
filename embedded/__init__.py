"""The embedding API: ``Node`` and ``Outbox`` run a cluster node inside an application."""
