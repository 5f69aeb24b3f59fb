//! CL.THROTTLE, pinned to the documentation of redis-cell.

use ochre_testkit::oracle::Resp;

use crate::check_pinned;

#[test]
fn cl_throttle_answers_as_redis_cell_documents() {
    // One token per 1000 seconds, so none is refilled during the script.
    check_pinned(
        Resp::Two,
        r#"
        CL.THROTTLE user 2 1 1000 ==> [(int) 0, (int) 3, (int) 2, (int) -1, (int) 1000]
        CL.THROTTLE user 2 1 1000 2 ==> [(int) 0, (int) 3, (int) 0, (int) -1, (int) 3000]
        CL.THROTTLE user 2 1 1000 ==> [(int) 1, (int) 3, (int) 0, (int) 1000, (int) 3000]
        CL.THROTTLE user 2 1 1000 4 ==> [(int) 1, (int) 3, (int) 0, (int) -1, (int) 3000]
        TTL user ==> (int) 3000
        TYPE user ==> string
        CL.THROTTLE user 2 x 60 ==> (err) ERR value is not an integer or out of range
        CL.THROTTLE user 2 0 60 ==> (err) ERR value is out of range, must be positive
        CL.THROTTLE user 2 1 ==> (err) ERR wrong number of arguments for 'cl.throttle' command
        "#,
    );
}
