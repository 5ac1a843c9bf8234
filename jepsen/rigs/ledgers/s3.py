"""Reads the ledger of an S3 resource."""

from ....base.errors import CheckFailed, FencepostError
from ....resources.common.ledger.records import Ledger
from ....resources.s3.adapter import read_object
from ....resources.s3.object import S3Object, S3Place
from ....resources.s3.signature import Credentials
from .bounded import read_bounded


async def read_ledger(place: S3Place, credentials: Credentials, resource: str) -> Ledger:
    """Everything that the object holds about ``resource``; nothing is written. Raises :class:`CheckFailed`."""
    stored = S3Object(resource, place, credentials, connect_ns=60 * 10**9, answer_ns=60 * 10**9)
    try:
        await stored.client.open()
        return read_bounded(resource, read_object(resource, 0, (await stored.read()).data)[1])
    except FencepostError as error:
        raise CheckFailed(
            f"the object cannot be read as a ledger: {error}", next_step="check the address and the permissions"
        ) from error
    finally:
        await stored.client.close()
