set -x
start_hosts 1 2
cat >common.py <<'END'
import althing, os, pathlib, time
def executor(hosts, python=None):
    machines = althing.Machines(hosts, python=python or os.environ["PYTHON"])
    return althing.connect("sqlite:jobs.db").jobs("job", serializer="pickle", machines=machines)
def meet(step):
    pathlib.Path("/srv/open", step + os.uname().nodename).touch()
    while len(list(pathlib.Path("/srv/open").glob(step + "h?"))) < 2:
        time.sleep(0.05)
END
mkdir -m 777 /srv/open

: A large value goes to each host once, and not through the engine. Only h0 has the module.
$PYTHON - <<'END'
import common, numpy, os
data = numpy.random.default_rng(0).random(2_500_000)
def item(array, index):
    common.meet("item")
    print("This does not disturb the link.")
    return array[index]
with common.executor("2/h1,2/h2") as pool:
    futures = [pool.submit(item, data, index) for index in range(30)]
    assert [it.result() for it in futures] == list(data[:30])
    assert list(pool.map(lambda index: data[index], range(30))) == list(data[:30])
    assert (pool.submit(numpy.negative, data).result() == -data).all()
    assert "works only on h0" in str(pool.submit(len, numpy.memmap("m", mode="w+", shape=1)).exception())
    assert os.path.getsize("jobs.db") + os.path.getsize("jobs.db-wal") < 10_000_000
END
for n in 1 2; do
    [ "$(received $n)" -gt 20000000 ]
    [ "$(received $n)" -lt 30000000 ]
    eventually eval "! on $n pgrep -f althing._pool"
    [ -z "$(on $n ls /tmp)" ]
done

: The host reads the data files from a shared folder, and follows each edit in a notebook.
$PYTHON "$TESTS/edits.py" /srv/open/edits "machines=althing.Machines('1/h2', python='$PYTHON')"

: A host that cannot work says why.
exits 1 $PYTHON -c 'import common; common.executor("h1", "python-9").submit(abs, 1).result()'
grep 'Aborted: no machine runs the calls of `job`: h1: .*python-9: .*not found' said
on 1 mount -o remount,size=1m /tmp
exits 1 $PYTHON -c 'import common; common.executor("h1").submit(len, "x" * 2**22).result()'
grep 'Aborted: .*h1: .*No space left' said
on 1 mount -o remount,size=1g /tmp

: A grid search equals the local one, although a worker is killed in a fit.
$PYTHON - <<'END' &
import common, os, time
from sklearn.datasets import load_digits
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC
class Waiting(SVC):
    def fit(self, x, y):
        common.meet("fit")
        while not os.path.exists("/srv/killed"):
            time.sleep(0.05)
        return super().fit(x, y)
def scores(model):
    search = GridSearchCV(model, {"C": [0.1, 1, 10], "gamma": [0.001, 0.0001]}, cv=3)
    return list(search.fit(*load_digits(n_class=5, return_X_y=True)).cv_results_["mean_test_score"])
with common.executor(["1/h1", "1/h2"]) as pool, pool.joblib():
    remote = scores(Waiting())
assert remote == scores(SVC()) and len(set(remote)) > 1
END
eventually ls /srv/open/fith1 /srv/open/fith2
on 1 pkill -9 -f 'althing._pool.agent'
touch /srv/killed
wait $!
