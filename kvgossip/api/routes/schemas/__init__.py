"""The JSON schemas of request and response bodies, which routes refer to by name.

Generators name their classes after these schemas, so a released name stays.
"""

from collections.abc import Mapping

from kvgossip.api.http.response import Json
from kvgossip.api.routes.schemas.admin import ADMIN_SCHEMAS
from kvgossip.api.routes.schemas.data import DATA_SCHEMAS

SCHEMAS: Mapping[str, Json] = {**DATA_SCHEMAS, **ADMIN_SCHEMAS}
