"""The second migration of ``shop``. It rebuilds a table to which others refer, and fills it with random values."""

import secrets

from django.db import migrations, models


def give_codes(apps, schema_editor):
    for order in apps.get_model("shop", "Order").objects.iterator(chunk_size=10):
        order.code = secrets.token_hex(4)
        order.save(update_fields=["code"])


class Migration(migrations.Migration):
    dependencies = (("shop", "0001_initial"),)
    operations = (
        migrations.AddField("order", "code", models.CharField(max_length=8, db_default="")),
        migrations.RunPython(give_codes, migrations.RunPython.noop),
        migrations.CreateModel(
            "Coupon",
            [
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("order", models.ForeignKey("shop.Order", models.CASCADE, null=True)),
            ],
        ),
    )
