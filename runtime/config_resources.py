from ..resources.common.shared_settings import VARIABLE as VARIABLE
