"""A Django project with one task."""

import django
from django.conf import settings

settings.configure(TASKS={"default": {"BACKEND": "althing.django.Backend"}})
django.setup()

from django.tasks import task  # noqa: E402


@task
def double(number: int) -> int:
    return 2 * number
