"""The exact JSON form of a Python value: encoding, restoring, and checking that nothing is lost.

- Entry points: `codec` for any type, `arguments` for those of a method, `conversions` for users.
- `annotations` turns a type into a tree of `forms`: `scalars`, `containers`, `records` with their
  `fields` and `hooks`, `unions`, and `converted` types such as `models`.
- Calls: `plain` finds the values that msgspec can write, which is faster.
- Snapshots: `comparison` checks a copy, `exact_types` saves that copy, `chunks` divides the work.
- Protocol versions: `rules` says what each does, and `legacy` has the writer of the earlier ones.
"""
