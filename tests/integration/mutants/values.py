"""Mutants of the checks that keep a call or a snapshot from changing a value."""

from tests.integration.mutants.mutant import Edit, Mutant

CODEC = '../objects/codec/'
ARGUMENTS, CONVERTED = CODEC + 'arguments.py', CODEC + 'converted.py'
RULES, SCALARS = CODEC + 'rules.py', CODEC + 'scalars.py'
JSON = 'tests/integration/objects/test_validated_json.py'
MODELS = 'tests/integration/objects/test_models.py'
EXTRAS = 'tests/integration/edits/test_models.py'
ZONES = 'tests/unit/objects/codec/test_zones_and_defaults.py'
HELPERS = 'tests/unit/objects/snapshots/test_helpers_of_hooks.py'
CONSTRAINT = JSON, 'test_json_is_refused_only_if_it_violates_a_constraint'
EXTRA_VALUE = EXTRAS, 'test_declared_extra_field_has_its_value_from_protocol_version_10_on'

VALUES = (
    Mutant(
        'skips_the_constraints_of_a_model',
        Edit(CONVERTED, 'if rules.purpose.is_validating:', 'if False:'),
        'Pydantic can reject a model that arrives as JSON',
        0,
        killed_by=CONSTRAINT,
    ),
    Mutant(
        'skips_the_constraints_of_a_dataclass',
        Edit(CODEC + 'records.py', 'is_pydantic_dataclass(self.cls)', 'False'),
        'Pydantic can reject a dataclass that arrives as JSON',
        0,
        killed_by=CONSTRAINT,
    ),
    Mutant(
        'validates_the_json_of_a_timer',
        Edit(ARGUMENTS, 'rules.untyped if is_in_handler()', 'rules.untyped if False'),
        'the replay of a command does not depend on a validator',
        0,
        killed_by=(JSON, 'test_timer_is_not_validated_so_that_it_replays_as_it_ran'),
    ),
    Mutant(
        'validates_a_typed_call_again',
        Edit(ARGUMENTS, 'return self._validates_without_flag or ', 'return '),
        'the validators of a typed caller run once',
        0,
        killed_by=(JSON, 'test_typed_call_is_not_validated_again'),
    ),
    Mutant(
        'drops_an_undeclared_attribute',
        Edit(CONVERTED, 'if is_lost and not is_in_handler():', 'if False:'),
        'a caller refuses a model that would lose an attribute',
        0,
        killed_by=(MODELS, 'test_argument_with_an_undeclared_attribute_is_refused'),
    ),
    Mutant(
        'drops_daylight_saving_time',
        Edit(SCALARS, 'and _has_varying_offset(value)', 'and False'),
        'a caller refuses a zone that would lose its rules',
        0,
        killed_by=(ZONES, 'test_caller_refuses_a_zone_that_would_lose_its_daylight_saving_time'),
    ),
    Mutant(
        'recognises_a_default_by_its_repr',
        Edit(CODEC + 'fields.py', 'or self._only_prints_like(odd, item, rules)', 'or False'),
        'a value that prints like a default is not replaced by it',
        0,
        killed_by=(ZONES, 'test_value_that_only_prints_like_its_default_is_refused'),
    ),
    Mutant(
        'compares_the_defaults_of_an_old_log',
        Edit(RULES, 'compares_odd_defaults=False', 'compares_odd_defaults=True'),
        'a log of protocol version 9 replays as before',
        0,
        killed_by=(
            ZONES,
            'test_result_that_prints_like_its_default_fails_from_protocol_version_10_on',
        ),
    ),
    Mutant(
        'resets_the_helper_of_a_hook',
        Edit(CODEC + 'comparison.py', 'elif self._checks_helpers and', 'elif False and'),
        'a snapshot does not reset an iterator or a `Random`',
        0,
        killed_by=(HELPERS, 'test_snapshot_fails_once_a_helper_differs_from_a_new_one'),
    ),
    Mutant(
        'hides_a_declared_extra_field',
        Edit(RULES, 'fills_declared_extras: bool = True', 'fills_declared_extras: bool = False'),
        'a newly declared field has the value of the extra field',
        0,
        killed_by=EXTRA_VALUE,
    ),
    Mutant(
        'fills_the_extra_fields_of_an_old_log',
        Edit(ARGUMENTS, 'restore(text, rules.for_flagged_entries)', 'restore(text)'),
        'a log of protocol version 9 replays as before',
        0,
        killed_by=EXTRA_VALUE,
    ),
    Mutant(
        'refuses_a_declared_extra_field',
        Edit('schema/downgrade.py', '.get(key, ...) == item:', '.get(key, ...) is None:'),
        'an upgraded node accepts the extra field of an old client',
        0,
        killed_by=(
            EXTRAS,
            'test_declared_extra_field_gets_a_fitting_value_before_and_after_activation',
        ),
    ),
    Mutant(
        'resets_a_cached_helper',
        Edit(CODEC + 'comparison.py', 'any(_has_advanced(each, name) for each in values)', 'False'),
        'a snapshot does not reset an iterator in a `cached_property`',
        0,
        killed_by=(HELPERS, 'test_snapshot_fails_once_a_cached_helper_has_advanced'),
    ),
    Mutant(
        'discards_the_change_of_a_validator',
        Edit(
            CODEC + 'validation.py', '    refuse_changes(given, run(given), run)', '    run(given)'
        ),
        'a model that a validator would change is refused',
        0,
        killed_by=(JSON, 'test_json_is_refused_if_a_validator_would_change_it'),
    ),
    Mutant(
        'discards_the_change_in_a_dataclass',
        Edit(
            CODEC + 'records.py',
            'getattr(record, name) for name in given}',
            'getattr(record, name) for name in ()}',
        ),
        'a dataclass that a validator would change is refused',
        0,
        killed_by=(JSON, 'test_json_is_refused_if_a_validator_would_change_it'),
    ),
    Mutant(
        'refuses_a_value_that_may_be_final',
        Edit(
            CODEC + 'validation.py',
            'if _is_kept(validated.get(name), again.get(name)):',
            'if True:',
        ),
        'a validator that changes its own output refuses nothing',
        0,
        killed_by=(JSON, 'test_json_that_may_be_final_is_accepted'),
    ),
    Mutant(
        'skips_the_constraints_of_a_typed_call',
        Edit('../objects/methods.py', 'self._constraints.check(bound)', 'pass'),
        'a typed caller checks the constraints of parameters',
        0,
        killed_by=(JSON, 'test_constraint_of_a_parameter_is_enforced_before_the_log'),
    ),
    Mutant(
        'skips_the_constraints_of_json',
        Edit(
            '../objects/methods.py',
            'self._constraints.check(self.packer.decode(text, rules))',
            'pass',
        ),
        'a node checks the constraints of parameters',
        0,
        killed_by=(JSON, 'test_constraint_of_a_parameter_is_enforced_before_the_log'),
    ),
    Mutant(
        'skips_the_constraints_of_a_query',
        Edit('../objects/methods.py', 'self._constraints.check(arguments)', 'pass'),
        'a node checks the constraints of a query',
        0,
        killed_by=(JSON, 'test_constraint_of_a_query_is_enforced_except_for_the_default'),
    ),
    Mutant(
        'checks_the_constraints_of_a_timer',
        Edit('../objects/methods.py', 'not is_exact and not is_in_handler()', 'not is_exact'),
        'the replay of a command does not depend on a constraint',
        0,
        killed_by=(
            JSON,
            'test_timers_and_direct_calls_are_exempt_from_the_constraints_of_parameters',
        ),
    ),
)
