"""What the Python scripts in tests/interop and benches/protocols share. They add `tests` to `sys.path` to import it."""
