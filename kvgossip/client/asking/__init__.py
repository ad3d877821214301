"""The former location of ``client/http``, kept only so that exceptions pickled by 0.4.0 still load."""
