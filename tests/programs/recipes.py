"""A collection of recipes with sqlite-utils, for the harness. The second release rebuilds a table."""

from contextlib import suppress

from sqlite_utils import Database

from fencepost import SqliteMachine


def create(path):
    with Database(path) as book:
        cook = book["cooks"].lookup({"name": "old"})
        book["recipes"].insert({"id": 1, "title": "old soup", "cook": cook}, pk="id", foreign_keys=[("cook", "cooks")])


def publish(db, context, proposal: tuple[str, int]) -> int:
    name, step = proposal
    book = Database(db)
    recipes = book["recipes"]
    if not recipes.detect_fts():
        recipes.enable_fts(["title"], create_triggers=True)
    key = recipes.insert({"title": "draft", "cook": book["cooks"].lookup({"name": name})}).last_pk
    recipes.update(key, {"title": f"{name} stew{step}"}).m2m("tags", lookup={"tag": f"tag {step % 3}"})
    book["totals"].upsert({"name": name, "count": step + 1}, pk="name")
    book["steps"].insert_all(({"recipe": key, "number": each, "tools": ["pot"]} for each in range(3)), alter=True)
    book["steps"].delete_where("number = ?", [2])
    with suppress(KeyError), book.atomic():
        recipes.insert({"title": "undone", "rating": 5}, alter=True)
        raise KeyError
    if step % 10 == 1:  # Other rows refer to this table.
        book["cooks"].transform(column_order=("name", "id") if step % 20 == 1 else ("id", "name"))
        book["steps"].create_index(["recipe"], if_not_exists=True)
    assert [each["id"] for each in recipes.search(f"{name} stew{step}")] == [key]
    return key


def extend(db, context):
    book = Database(db)
    book["totals"].add_column("note", str)
    book["steps"].transform(types={"number": float}, add_foreign_keys=[("recipe", "recipes", "id")])
    book.create_view("titles", "SELECT title FROM recipes")


def query(db):
    book = Database(db)
    [found] = book.query("SELECT sum(count) AS total FROM totals")
    assert found["total"] == book["recipes"].count - 1
    assert [each["id"] for each in book["recipes"].search("soup")] == [1]
    assert book["recipes"].columns_dict == {"id": int, "title": str, "cook": int}
    assert [each["name"] for each in book.query("PRAGMA table_info(tags)")] == ["id", "tag"]


def machine(path, release, **options):
    return SqliteMachine(path, apply=publish, migrations=[extend][:release], **options)


def check(path, answers):
    book = Database(path)
    expected = {key: (name, f"{name} stew{step}") for name, keys in answers.items() for step, key in enumerate(keys)}
    found = {each["id"]: (book["cooks"].get(each["cook"])["name"], each["title"]) for each in book["recipes"].rows}
    assert found == {1: ("old", "old soup")} | expected
    assert (book["recipes_tags"].count, book["steps"].count) == (len(expected), 2 * len(expected))
    assert {each["name"]: each["count"] for each in book["totals"].rows} == {
        name: len(answers[name]) for name in answers
    }
    assert sorted(each["id"] for each in book["recipes"].search("ann")) == answers["ann"]
