"""The texts that release 0.11.0 writes and reads as data keep their wording."""

from protocols import fixed_texts
from protocols.cid import cid_of


def test_a_faulty_blob_is_named_as_in_release_0_9_0():
    cid = cid_of(b"")
    assert fixed_texts.describe_faulty_blob(cid) == f"blob {cid}"
    assert fixed_texts.faulty_blob(f"blob {cid}") == cid
    assert fixed_texts.faulty_blob("blob bafk") is None


def test_a_later_record_is_found_whatever_the_words_around_it():
    clause = fixed_texts.describe_later_record("list", 7)
    assert clause == "the mesh already has list 7"
    assert fixed_texts.later_record(f"list 3 is stale, since {clause}; sign again") == 7
    assert fixed_texts.later_record("list 3 is stale") == 0


def test_the_code_of_a_refusal_is_found_whatever_its_message():
    message = fixed_texts.describe_peer_refusal("certificate-revoked", "why: unknown")
    assert message == "certificate-revoked: why: unknown"
    assert fixed_texts.peer_refusal_code(message) == "certificate-revoked"


def test_the_heading_of_a_tail_is_that_of_release_0_9_0():
    heading = fixed_texts.tail_heading("error")
    assert heading == "[the end of its standard error]\n"
    assert fixed_texts.tail_headings(f"é{heading}".encode()) == (2,)
    assert fixed_texts.begins_tail(f"{heading}a") and not fixed_texts.begins_tail(f"a{heading}")
