"""A resource may begin empty only if this cluster has not used it before."""

from types import SimpleNamespace

import pytest

from fencepost.outbox.first_use import FirstUse
from fencepost.outbox.resource import Guarantee


@pytest.mark.parametrize(("earlier", "may_create"), [(Guarantee.FENCED, False), (Guarantee.NAKED, True)])
def test_a_name_that_belonged_to_another_kind_of_resource_begins_empty(earlier, may_create):
    use = FirstUse("reports", Guarantee.FENCED)
    use.follow(SimpleNamespace(tokens={"reports": SimpleNamespace(guarantee=earlier)}))
    use.is_current = True
    assert use.may_create is may_create
