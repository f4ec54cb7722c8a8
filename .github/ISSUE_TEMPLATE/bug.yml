name: Bug
description: Something does not do what it says. Report a vulnerability in private; see SECURITY.md.
labels: [bug]
body:
  - type: textarea
    id: seen
    attributes:
      label: What did you do, what did you expect, what happened?
      description: The smallest example or the commands that show it, and the whole error.
    validations:
      required: true
  - type: textarea
    id: cluster
    attributes:
      label: The cluster
      description: How many nodes, which storage and transport; what `consensual status --json` prints, or `node.status`; the log around it.
  - type: input
    id: versions
    attributes:
      label: Versions
      description: What `consensual --version` and `python --version` print, and the system.
    validations:
      required: true
  - type: textarea
    id: trace
    attributes:
      label: Trace
      description: If a test under simulation fails, its seed, or the trace that it left.
