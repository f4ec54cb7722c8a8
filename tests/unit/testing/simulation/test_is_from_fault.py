"""`is_from_fault` accepts what faults do to correct code, and nothing that shows a bug."""

import pytest

from consensual.raft import errors
from consensual.testing import ProcessCrashed, is_from_fault


def caused(error: BaseException, cause: BaseException) -> BaseException:
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    'error',
    [
        errors.NoLeader(),
        errors.NotMember(),
        errors.OutcomeUnknown(),
        errors.LockLost(),
        errors.LeaseLost(),
        errors.NodeStopped(),
        errors.StorageFull(),
        ProcessCrashed(),
        TimeoutError(),
        caused(RuntimeError('translated'), errors.NoLeader()),
        caused(errors.BulkFailed(), errors.OutcomeUnknown()),
        ExceptionGroup('', [errors.NoLeader(), ExceptionGroup('', [TimeoutError()])]),
    ],
    ids=repr,
)
def test_error_that_a_fault_can_cause_is_accepted(error):
    assert is_from_fault(error)


@pytest.mark.parametrize(
    'error',
    [
        None,
        AssertionError(),
        errors.UnknownAction(),
        errors.InvariantViolated(),
        caused(errors.ProcessorFailed(), TimeoutError()),
        caused(errors.BulkFailed(), errors.InvalidParameters()),
        ExceptionGroup('', [errors.NoLeader(), NameError()]),
    ],
    ids=repr,
)
def test_any_other_error_is_refused(error):
    assert not is_from_fault(error)


def test_typo_in_the_handling_of_a_fault_is_refused():
    typo = NameError()
    typo.__context__ = errors.OutcomeUnknown()
    assert not is_from_fault(typo)


def test_causes_may_form_a_cycle():
    error = ValueError()
    assert not is_from_fault(caused(error, ExceptionGroup('', [error, error])))
