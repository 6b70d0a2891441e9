"""Creates the tables of the outbox and the inbox, unless they exist."""

from typing import Any

from django.db import migrations

from althing import outbox


def _create_tables(_apps: object, editor: Any) -> None:
    if editor.connection.vendor in ("postgresql", "mysql", "sqlite"):
        for statement in outbox.schema(editor.connection.vendor):
            editor.execute(statement, None)


class Migration(migrations.Migration):  # type: ignore[misc]
    """Reversing it keeps the tables, which can have unsent messages."""

    initial = True
    # MySQL cannot create a table within a transaction.
    atomic = False
    operations = (migrations.RunPython(_create_tables, migrations.RunPython.noop),)
