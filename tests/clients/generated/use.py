"""Uses the client that openapi-python-client generated."""

import io
import os
import ssl

from kvasir_api import AuthenticatedClient
from kvasir_api.api.default import batch, get, head, put
from kvasir_api.models import Item, ItemOp
from kvasir_api.types import File

tls = ssl.create_default_context(cafile=os.environ["KVASIR_CA"])
client = AuthenticatedClient(os.environ["KVASIR_URL"], token=os.environ["KVASIR_TOKEN"], verify_ssl=tls)

for key, value in enumerate([b"milk", b'{"a":1}', b"\x00\xff"]):
    assert put.sync_detailed("generated", str(key), client=client, body=File(io.BytesIO(value)), ttl="86400").status_code == 204
    assert get.sync("generated", str(key), client=client, timeout="1m").payload.read() == value
assert head.sync_detailed("generated", "0", client=client).headers["etag"]
assert get.sync("generated", "missing", client=client).code == "not_found"
assert get.sync("generated", "0", client=client, if_match='"0"').code == "precondition_failed"

items = [
    Item(ItemOp.GET, bucket="generated", key="0"),
    Item(ItemOp.PUT, bucket="generated", key="1", value="v", if_none_match="*"),
]
found, refused = batch.sync(client=client, body=items)
assert (found.siblings[0].value_b64, refused.status) == ("bWlsaw==", 412) and found.etag and refused.etag
