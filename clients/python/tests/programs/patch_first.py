"""A configuration of gunicorn. Django's database connections need this to combine gevent with `--preload`."""

from gevent import monkey

monkey.patch_all()
