"""Names the application."""

from django.apps import AppConfig


class AlthingConfig(AppConfig):  # type: ignore[misc]
    """Its default label would be `django`."""

    name = "althing.django"
    label = "althing"
