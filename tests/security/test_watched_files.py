import os

from kvgossip.security.files import WatchedFiles


def test_a_file_that_was_written_replaced_or_deleted_has_changed(tmp_path):
    path = tmp_path / "a"
    watched = WatchedFiles([path, None])
    assert not watched.have_changed()
    path.write_text("one")
    assert watched.have_changed()
    assert not watched.have_changed()
    other = tmp_path / "b"
    other.write_text("two")
    os.replace(other, path)
    assert watched.have_changed()
    path.unlink()
    assert watched.have_changed()


def test_kubernetes_symlink_swap_is_detected(tmp_path):
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "tls.crt").write_text("same")
    (tmp_path / "now").symlink_to("first")
    (tmp_path / "tls.crt").symlink_to("now/tls.crt")
    watched = WatchedFiles([tmp_path / "tls.crt"])
    (tmp_path / "next").symlink_to("second")
    os.replace(tmp_path / "next", tmp_path / "now")
    assert watched.have_changed()
