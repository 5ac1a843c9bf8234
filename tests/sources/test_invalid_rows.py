"""A table full of invalid rows must not make the garbage collector pause the leader."""

import gc

from fencepost.base.errors import CommandInvalid

from .recovering import sql, working_shop


def test_invalid_rows_leave_no_errors_for_the_garbage_collector():
    def errors():
        return sum(type(each) is CommandInvalid for each in gc.get_objects())

    with working_shop() as shop:
        for number in range(4):
            shop.order(str(number), lane="")
        sql(shop, "UPDATE fencepost_outbox SET payload = '[1e999]' WHERE operation_id < '2'")
        sql(shop, "UPDATE fencepost_outbox SET deadline = 'soon' WHERE operation_id >= '2'")
        gc.disable()
        try:
            before = errors()
            shop.work()
            assert errors() <= before
        finally:
            gc.enable()
        assert shop.refused() == dict.fromkeys("0123", "COMMAND_INVALID")
