"""A value is escaped for its place in a template: the standard parser of each format reads it back unchanged."""

import csv
import io
import json
from urllib.parse import parse_qs
from xml.etree import ElementTree

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from fencepost.resources.common.templates.template import NotBindable, Template, Values
from fencepost.resources.file.effect import Step
from fencepost.resources.http.effect import HttpEffect, RequestTemplate
from fencepost.resources.nats.message import MessageTemplate
from fencepost.resources.redis.effect import Template as RedisTemplate
from fencepost.resources.s3.effect import Step as S3Step

from .subjects import attempt_of

JSON, FORM = "application/json", "application/x-www-form-urlencoded"


def bind(payload, path="/", body="", kind=JSON):
    return RequestTemplate("api", "send", HttpEffect(path, body=body, content_type=kind)).bind(attempt_of(payload))


def form(text):
    return parse_qs(text, keep_blank_values=True)["t"][0]


TEMPLATES = {
    "http": lambda text, attempt: RequestTemplate("r", "e", HttpEffect(body=text)).bind(attempt).body,
    "form": lambda text, attempt: form(
        RequestTemplate("r", "e", HttpEffect(body=f"t={text}", content_type=FORM)).bind(attempt).body.decode()
    ),
    "nats": lambda text, attempt: MessageTemplate("r", "e", "s", text, JSON).bind(attempt)[1],
    "redis": lambda text, attempt: RedisTemplate("r", "e", [["SET", "k", text]]).bind(attempt)[0][2],
    "s3": lambda text, attempt: S3Step("r", "e", ["set", "k", text]).bind(Values(attempt))[1],
    "file": lambda text, attempt: Step("r", "e", ["write", "a.json", text]).bind(Values(attempt))[1],
}


def column(text, delimiter=","):
    [[_, value, _]] = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter)
    return value


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "body", "read"),
    [
        (JSON, '{{"a\\"": "\\\\", "t": "{v}"}}', lambda text: json.loads(text)["t"]),
        (JSON, '{{"{v}": 1}}', lambda text: next(iter(json.loads(text)))),
        ("application/vnd.api+json; charset=utf-8", '[1, "{v}"]', lambda text: json.loads(text)[1]),
        (JSON, "[{v:json}]", lambda text: json.loads(text)[0]),
        ("text/plain", '{{"t": "{v}"}}', lambda text: json.loads(text)["t"]),
        ("text/plain", '"{v}"', lambda text: text[1:-1]),
        (FORM, "a=1&t={v}", form),
        (FORM, 'a=1&t={{"t":"{v}"}}', lambda text: json.loads(form(text))["t"]),
        ("text/xml", "<a>{v}</a>", lambda text: ElementTree.fromstring(text).text or ""),
        ("text/xml", "<a><![CDATA[{v}]]></a>", lambda text: ElementTree.fromstring(text).text or ""),
        ("application/soap+xml", "<a t='{v}'/>", lambda text: ElementTree.fromstring(text).get("t")),
        ("text/csv", "a,{v},b", column),
        ("text/csv", 'a,"{v}",b', column),
        ("text/csv", "a;{v};b", lambda text: column(text, ";")),
    ],
)
@settings(max_examples=20)
@given(st.text("\"'\\<>&=%+;,]{} \r\n\t1ü😀"))
@example('27" ]]> a&b=c+%20,;\r\nD:\\new')
def test_escaped_text_is_parsed_back_unchanged(kind, body, read, text):
    assert read(bind({"v": text}, body=body, kind=kind).body.decode()) == text


@pytest.mark.parametrize(
    ("body", "payload", "sent"),
    [
        ('{{"t": {v}}}', {"v": '1, "admin": true'}, '{"t": "1, \\"admin\\": true"}'),
        ('{{"t": {v}}}', b'{"v": 98765432109876543.21}', '{"t": 98765432109876543.21}'),
        ('{{"t": {payload}, "s": "{payload}"}}', b'["a"]', '{"t": ["a"], "s": "[\\"a\\"]"}'),
        ('{{"t": {a}.{b}}}', {"a": 1, "b": "05"}, '{"t": 1.05}'),
        ('{{"t": [{v:raw}]}}', {"v": "1,2"}, '{"t": [1,2]}'),
        ("[{v}]", {"v": "1,2"}, '["1,2"]'),
        ("[{v}]", {"v": "NaN"}, '["NaN"]'),
        ("[{v}] {operation_id}", {"v": "warn"}, "[warn] a"),
        ("{v}", {"v": '{"a": 1}'}, '{"a": 1}'),
        ("{event.id}", {"event.id": "flat", "event": {"id": "nested"}}, "flat"),
        ("{a.b.c-d}", {"a.b": {"c-d": "nested"}}, "nested"),
    ],
)
def test_payload_values_are_encoded_into_a_json_body_template(body, payload, sent):
    assert bind(payload, body=body).body.decode() == sent


@pytest.mark.parametrize("text", ["12345", "12.50", "true", "null", '"a"', '{"a": 1}'])
@pytest.mark.parametrize("kind", TEMPLATES)
def test_text_that_reads_as_json_is_refused_until_the_template_says_what_it_is(kind, text):
    def sent(field):
        return json.loads(TEMPLATES[kind](f'{{{{"t": {field}}}}}', attempt_of({"v": text})))["t"]

    with pytest.raises(NotBindable, match=r"write \{v:json\} to keep it text, \{v:number\} .* \{v:raw\}"):
        sent("{v}")
    assert (sent("{v:json}"), sent('"{v}"'), sent("{v:raw}")) == (text, text, json.loads(text))


def test_a_body_is_encoded_in_its_declared_charset():
    assert bind({"v": "ü"}, body="={v}", kind="text/plain; charset=ISO-8859-1").body == b"=\xfc"


@pytest.mark.parametrize(
    ("value", "place", "says"),
    [
        *(("", {"path": path}, "'v' is empty") for path in ("/c/{v}", "/c/{v}/", "/c/{v}.json", "/c/{v}?all=1")),
        ("", {"path": "/c/{v}{v}"}, "segment 2"),
        (".", {"path": "/c/{v}"}, "segment 2"),
        ("..", {"path": "/c/{v}"}, "segment 2"),
        ({"a": 1}, {"path": "/c/{v.b}"}, "no 'v.b'.*it has v.a"),
        ("\0", {"body": "<a>{v}</a>", "kind": "text/xml"}, "'v' contains U.0000"),
        ("a,b", {"body": "1,x{v}", "kind": "text/csv"}, "'v' needs quoting"),
        ('0, "a": 0', {"body": '{{"t": {v}.5}}'}, "'v' would change"),
        ("Infinity", {"body": '{{"t": -{v}}}'}, "could be read as a number"),
        ("€", {"body": "={v}", "kind": "text/plain; charset=latin-1"}, "'€' cannot be written"),
    ],
)
def test_a_value_that_cannot_be_escaped_is_named_in_the_error(value, place, says):
    with pytest.raises(NotBindable, match=says):
        bind({"v": value}, **place)


TEXT_PLACES = {
    "path": lambda field, attempt: RequestTemplate("r", "e", HttpEffect(f"/c/{field}")).bind(attempt),
    "query": lambda field, attempt: RequestTemplate("r", "e", HttpEffect(f"/c?a={field}")).bind(attempt),
    "header": lambda field, attempt: RequestTemplate("r", "e", HttpEffect(headers=(("A", field),))).bind(attempt),
    "file name": lambda field, attempt: Step("r", "e", ["write", field, "x"]).bind(Values(attempt)),
    "line": lambda field, attempt: Step("r", "e", ["append", "a.log", f"[{field}] paid"]).bind(Values(attempt)),
    "csv": lambda field, attempt: Step("r", "e", ["append", "a.csv", f"1,{field},2"]).bind(Values(attempt)),
    "xml": lambda field, attempt: Step("r", "e", ["write", "a.xml", f"<a>{field}</a>"]).bind(Values(attempt)),
    "subject": lambda field, attempt: MessageTemplate("r", "e", f"s.{field.replace(':raw', '')}", "", JSON).bind(
        attempt
    ),
    "redis key": lambda field, attempt: RedisTemplate("r", "e", [["INCR", f"a:{field}"]]).bind(attempt),
    "s3 key": lambda field, attempt: S3Step("r", "e", ["delete", field]).bind(Values(attempt)),
    "plugin": lambda field, attempt: Template(field).fill(Values(attempt)),
}


@pytest.mark.parametrize("place", TEXT_PLACES)
@pytest.mark.parametrize("field", ["{v}", "{v:raw}", "{a.v}", "{payload}"])
def test_null_is_refused_where_it_would_become_text(place, field):
    def attempt(value):
        return attempt_of(json.dumps(value).encode() if field == "{payload}" else {"v": value, "a": {"v": value}})

    TEXT_PLACES[place](field, attempt(7))
    with pytest.raises(NotBindable, match="is null"):
        TEXT_PLACES[place](field, attempt(None))


@pytest.mark.parametrize("resource", TEMPLATES)
@pytest.mark.parametrize(
    "text",
    ['{{"a": "{v}"}}', '{{"a": "x,{v},y"}}', '{{"{v}": 1}}', '{{"a": "{v:raw}"}}', '{{"a": -{v}}}', "to {v}", "{v}x"],
)
def test_null_is_refused_in_the_text_of_any_document(resource, text):
    with pytest.raises(NotBindable, match="'v' is null"):
        TEMPLATES[resource](text, attempt_of({"v": None}))


@pytest.mark.parametrize("resource", TEMPLATES)
def test_null_stays_a_json_value(resource):
    text = '{{"a": {v}, "b": [{v:raw}, {v:json}], "c": {payload}, "d": "{word}"}}'
    payload = {"v": None, "word": "null"}
    sent = TEMPLATES[resource](text, attempt_of(payload))
    assert json.loads(sent) == {"a": None, "b": [None, None], "c": payload, "d": "null"}


def test_a_whole_document_can_be_null_if_it_is_json():
    for resource in ("http", "nats", "file"):
        assert TEMPLATES[resource]("{v}", attempt_of({"v": None})) == b"null"
    assert TEMPLATES["s3"]("{v}", attempt_of({"v": None})) is None
    assert TEMPLATES["redis"]("{payload}", attempt_of(b"null")) == b"null"
    with pytest.raises(NotBindable, match="'v' is null"):
        TEMPLATES["redis"]("{v}", attempt_of({"v": None}))
    with pytest.raises(NotBindable, match="'v' is null"):
        bind({"v": None}, body="{v}", kind="text/plain")


def test_an_empty_value_is_allowed_in_part_of_a_path_segment_or_in_the_query_string():
    assert bind({"v": ""}, "/{v}items{v}/?q={v}").path == "/items/?q="


def test_file_content_is_escaped_according_to_the_extension_and_the_file_needs_a_name():
    step = Step("files", "put", ["write", "out/{v}.xml", "<a>{v}</a>"])
    assert step.bind(Values(attempt_of({"v": "a&"}))) == ("out/a&.xml", b"<a>a&amp;</a>")
    with pytest.raises(NotBindable, match="'v' is empty"):
        step.bind(Values(attempt_of({"v": ""})))


@pytest.mark.parametrize(
    ("kind", "body", "payload", "sent"),
    [
        ("text/xml", "<b>{payload}</b>", b"<a>1</a>", b"<b><a>1</a></b>"),
        ("text/xml", "<b>{payload}</b>", b"1<2", b"<b>1&lt;2</b>"),
        ("text/csv", "a,b\n{payload}", b"1,2", b"a,b\n1,2"),
        ("text/csv", "a\n{payload}", b"[1,2]", b'a\n"[1,2]"'),
        (FORM, "{payload}&k=1", b"a=1", b"a=1&k=1"),
        (FORM, "k={payload}", b"a=1", b"k=a%3D1"),
    ],
)
def test_a_whole_payload_in_the_same_format_as_the_body_template_is_not_escaped(kind, body, payload, sent):
    assert bind(payload, body=body, kind=kind).body == sent


@pytest.mark.parametrize("path", ["{v}", "out/{v}.txt"])
def test_a_slash_makes_a_directory_only_in_a_raw_field(path):
    values = Values(attempt_of({"v": "2027/01"}))
    with pytest.raises(NotBindable, match=r"'v' has a slash.*write \{v:raw\}"):
        Step("files", "put", ["write", path]).bind(values)
    assert Step("files", "put", ["write", path.replace("v", "v:raw")]).bind(values)[0] == path.format(v="2027/01")


@pytest.mark.parametrize("text", ["inf", "-Infinity", "nan", "0x10"])
@pytest.mark.parametrize("words", [["ZINCRBY", "k", "{v}", "m"], ["ZADD", "k", "NX", "1", "a", "{v}", "b"]])
def test_a_redis_score_from_a_payload_is_a_plain_number(words, text):
    with pytest.raises(NotBindable, match="takes a number"):
        RedisTemplate("r", "e", [words]).bind(attempt_of({"v": text}))
    written = RedisTemplate("r", "e", [["ZADD", "k", "+inf", "{v}"]])
    assert written.bind(attempt_of({"v": text})) == [[b"ZADD", b"k", b"+inf", text.encode()]]


@pytest.mark.parametrize(
    ("body", "payload", "sent"),
    [
        ("", {"a b": "c&d=é", "n": 2.5, "no": False, "none": None}, "a%20b=c%26d%3D%C3%A9&n=2.5&no=false"),
        ("", {"metadata": {"order": 7, "none": None}, "tags": []}, "metadata[order]=7"),
        ("{payload}", {"items": [{"id": "a"}, "b"]}, "items[0][id]=a&items[1]=b"),
        ("", {}, ""),
        ("", b"a=1&&b=%2f", "a=1&&b=%2f"),
        ("", b"a=\xe9", "a=\xe9"),
        ("{payload}&k=1", {"a": 1}, "a=1&k=1"),
        ("k=1&{more}&{none}", {"more": {"a": [True]}, "none": None}, "k=1&a[0]=true"),
        ("a={v}&b=1&c[d]={v}&e=", {"v": None}, "b=1&e="),
        ("a={v:raw}&b=1", {"v": None}, "b=1"),
        ("", b"null", ""),
        ("a={v}", {"v": "null"}, "a=null"),
        ("a={v}", {"v": "\0omitted\0"}, "a=%00omitted%00"),
        ('a={v:json}&b={{"c":{v}}}&d=[{v}]', {"v": None}, 'a=null&b={"c":null}&d=[null]'),
        ("a={v}", {"v": [1]}, "a=%5B1%5D"),
        ("payload={payload}", b'{"a":1}', "payload=%7B%22a%22%3A1%7D"),
        ("{payload:raw}", b'{"a":1}', '{"a":1}'),
        ("{payload:json}", b'{"a":1}', '{"a":1}'),
        ('{{"a": {v}}}', {"v": None}, '{"a": null}'),
    ],
)
def test_a_form_gets_form_fields(body, payload, sent):
    assert bind(payload, body=body, kind=f"{FORM}; charset=UTF-8").body == sent.encode("latin-1")


@pytest.mark.parametrize("body", ["", "v={v}", "{payload}&"])
def test_a_form_is_written_in_the_character_set_that_it_declares(body):
    kind = f"{FORM}; charset=windows-1252"
    assert parse_qs(bind({"v": "é %E9 €"}, body=body, kind=kind).body.decode(), encoding="cp1252") == {"v": ["é %E9 €"]}
    assert bind({"v": "é"}, body=body, kind=f"{FORM}; charset=nonsense").body.startswith(b"v=%C3%A9")
    assert bind(b"v=%C3%A9", body=body.replace("v={v}", ""), kind=kind).body.startswith(b"v=%C3%A9")
    with pytest.raises(NotBindable, match="cannot be written in windows-1252"):
        bind({"v": "東"}, body=body, kind=kind)


@pytest.mark.parametrize("payload", [b"[1]", b'"a=1"', b"1"])
def test_json_other_than_an_object_is_sent_unchanged_as_a_form(payload):
    assert bind(payload, kind=FORM).body == payload


@pytest.mark.parametrize(
    ("form", "value", "sent"),
    [
        *(("number", value, sent) for value, sent in [("12.50", b"12.50"), (" -1e3 ", b"-1e3"), (0.5, b"0.5")]),
        *(("number", value, None) for value in ["12,50", "", "007", "NaN", "1e99999", '1, "admin": 1', True, None]),
        *(("integer", value, sent) for value, sent in [("-7", b"-7"), (7, b"7"), ("1.250", None), ("\u0665", None)]),
    ],
)
def test_a_number_field_sends_the_digits_of_a_number_and_refuses_anything_else(form, value, sent):
    body = '{{"a": {v:FORM}, "b": "{v:FORM}"}}'.replace("FORM", form)
    if sent is None:
        with pytest.raises(NotBindable, match="'v' is"):
            bind({"v": value}, body=body)
        return
    assert bind({"v": value}, body=body).body == b'{"a": %b, "b": "%b"}' % (sent, sent)


@pytest.mark.parametrize("value", ["31.01.2027", "2027-02-30", "20270131", "2027-01-31 10:00", "", 46418])
def test_a_date_field_takes_only_an_iso_date(value):
    body = '{{"a": "{v:date}", "b": {v:date}}}'
    assert json.loads(bind({"v": "2027-01-31 "}, body=body).body) == {"a": "2027-01-31", "b": "2027-01-31"}
    with pytest.raises(NotBindable, match="a date such as"):
        bind({"v": value}, body=body)
