kind: parent
wait_for_handlers: true
steps:
  - id: run
    uses: task
    with:
      plan:
        kind: child
        output: done
        steps: [{ id: raise, uses: lookup, queue: python, args: null, on_failure: pause }]
