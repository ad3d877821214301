"""The directory that ``kvgossip watch a/ --files`` maintains."""

from kvgossip.tools.watch.file_sync import MANIFEST

SOURCE = "kv keys that begin with 'a/'"


def names(directory):
    return sorted(path.name for path in directory.iterdir() if path.name != MANIFEST)
